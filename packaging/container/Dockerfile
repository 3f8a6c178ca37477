# In an unpacked release archive:  docker build -t minimq:0.1.7 -f container/Dockerfile .
FROM scratch
COPY libexec/ /usr/local/bin/
COPY LICENSE /
# There is no mkdir here. A new volume gets the owner of this folder.
COPY --chown=10001:10001 container/empty/ /data/

ENV PATH=/usr/local/bin
# Every role keeps its files below the home folder.
ENV HOME=/data
ENV TMPDIR=/data
# The health check asks /readyz.
ENV MINIMQ_METRICSEXPORTERTYPE=PROM
USER 10001:10001
WORKDIR /data
VOLUME /data
EXPOSE 8081 9876 9877 10909 10911 10912 10920
HEALTHCHECK --interval=5s --timeout=10s --start-period=60s CMD ["minimq", "probe"]

# Port 8081 is enough for all clients. Those that use 9876 and 10911 instead reach them at 127.0.0.1 of the host.
CMD ["minimq", "--host", "0.0.0.0", "--set", "brokerIP1=127.0.0.1", "--set", "metricsExporterType=PROM", "--set", "cleanFileForciblyEnable=false", "--console-host", "0.0.0.0"]
