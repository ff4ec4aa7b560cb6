// Inserts one order over JDBC, and retries after a failover (docs/connect.md).
// In a server, take the connection from your DataSource instead of DriverManager.
import java.sql.*;
import java.util.Properties;
import java.util.UUID;

public class Order {
  interface Work {
    void run(Connection connection) throws SQLException;
  }

  static void transaction(Work work) throws SQLException, InterruptedException {
    // Without a timeout, a connection to a dead machine hangs. A gateway waits up to 30 s for a leader.
    Properties timeouts = new Properties();
    timeouts.setProperty("socketTimeout", "35");
    long deadline = System.currentTimeMillis() + 60_000;
    while (true) {
      try (Connection connection = DriverManager.getConnection(System.getenv("DATABASE_URL"), timeouts)) {
        connection.setAutoCommit(false);
        work.run(connection);
        connection.commit();
        return;
      } catch (SQLException error) {
        boolean retryable = String.valueOf(error.getSQLState()).matches("40001|40P01|57P0[123]|QR003|08...");
        if (!retryable || System.currentTimeMillis() > deadline) {
          throw error;
        }
        System.out.println("retrying: " + error.getMessage());
        Thread.sleep(50 + (long) (450 * Math.random()));
      }
    }
  }

  public static void main(String[] args) throws Exception {
    UUID id = UUID.randomUUID(); // once, outside the retry loop
    transaction(connection -> {
      try (PreparedStatement insert =
          connection.prepareStatement("INSERT INTO orders VALUES (1, ?, 10) ON CONFLICT DO NOTHING")) {
        insert.setObject(1, id);
        insert.executeUpdate();
      }
    });
  }
}
