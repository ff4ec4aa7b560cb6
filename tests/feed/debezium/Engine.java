import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.util.Properties;

/** Debezium's embedded engine. Its arguments are its properties. It prints one event in each line. */
public class Engine {
  public static void main(String[] arguments) {
    Properties properties = new Properties();
    for (String argument : arguments) {
      String[] pair = argument.split("=", 2);
      properties.setProperty(pair[0], pair[1]);
    }
    DebeziumEngine.create(Json.class)
        .using(properties)
        .notifying(event -> System.out.println(event.value()))
        .using((DebeziumEngine.CompletionCallback) (success, message, error) -> {
          System.err.println(message);
          if (error != null) {
            error.printStackTrace();
          }
          System.exit(1);
        })
        .build()
        .run();
  }
}
