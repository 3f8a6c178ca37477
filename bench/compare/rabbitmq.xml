<!-- The jars of RabbitMQ's client, for replicas.py. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>minimq</groupId>
  <artifactId>rabbitmq-jars</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>amqp-client</artifactId>
      <version>5.38.0</version>
    </dependency>
  </dependencies>
</project>
