# In an unpacked release archive:  docker build -t minimq:0.2.0 -f container/Dockerfile .
FROM scratch
COPY libexec/ /usr/local/bin/
COPY LICENSE NOTICE THIRD-PARTY-NOTICES /
COPY container/image.conf /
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

CMD ["minimq", "--host", "0.0.0.0", "--config", "/image.conf", "--console-host", "0.0.0.0"]
