package minimq.recipe;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.stereotype.Component;

/** Sends a message and consumes it, with the settings that docs/operate/deploy.md gives for Spring Boot. */
@SpringBootApplication
public class Shop {
    @Component
    @RocketMQMessageListener(topic = "Orders", consumerGroup = "shop", tlsEnable = "true")
    public static class Listener implements RocketMQListener<String> {
        @Override
        public void onMessage(String body) {
            System.out.println("received " + body);
        }
    }

    public static void main(String[] args) {
        SpringApplication.run(Shop.class, args).getBean(RocketMQTemplate.class).syncSend("Orders", "hello from Spring", 30_000);
    }
}
