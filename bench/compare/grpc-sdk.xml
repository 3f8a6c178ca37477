<!-- The jar of RocketMQ's gRPC SDK, for replicas.py. Its classes clash with those of RocketMQ's proxy. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>minimq</groupId>
  <artifactId>grpc-sdk-jars</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-client-java</artifactId>
      <version>5.2.2</version>
    </dependency>
  </dependencies>
</project>
