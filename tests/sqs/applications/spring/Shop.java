package shop;

import io.awspring.cloud.sqs.annotation.SqsListener;
import io.awspring.cloud.sqs.operations.SqsTemplate;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The application of check_sdks.py, with Spring Cloud AWS. */
@SpringBootApplication
public class Shop {
    public record Task(int number) {}

    private final Set<Integer> failed = ConcurrentHashMap.newKeySet();

    @SqsListener("${QUEUE}")
    void work(Task task) {
        if (task.number() % 10 == 0 && failed.add(task.number())) {
            System.out.println("failed " + task.number());
            throw new IllegalStateException("the first attempt fails");
        }
        System.out.println("done " + task.number());
    }

    public static void main(String[] arguments) {
        var application = new SpringApplication(Shop.class);
        application.setDefaultProperties(Map.of(
                "spring.cloud.aws.sqs.endpoint", "${AWS_ENDPOINT_URL}",
                "spring.cloud.aws.region.static", "${AWS_REGION}",
                "spring.cloud.aws.credentials.access-key", "${AWS_ACCESS_KEY_ID}",
                "spring.cloud.aws.credentials.secret-key", "${AWS_SECRET_ACCESS_KEY}"));

        String queue = System.getenv("QUEUE");
        try (var context = application.run(arguments); var lines = new Scanner(System.in)) {
            SqsTemplate template = context.getBean(SqsTemplate.class);
            while (lines.hasNextInt()) {
                Task task = new Task(lines.nextInt());
                template.send(to -> {
                    to.queue(queue).payload(task);
                    if (queue.endsWith(".fifo")) {
                        to.messageGroupId(Integer.toString(task.number() % 7));
                    }
                });
            }
        }
    }
}
