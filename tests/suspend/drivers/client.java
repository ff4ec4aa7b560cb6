// pgjdbc for ../drivers.ts. Before each use it checks the connection, as a pool does.
import java.sql.DriverManager;
import java.util.Scanner;
import org.postgresql.PGConnection;

class Client {
  public static void main(String[] args) throws Exception {
    var connection = DriverManager.getConnection(args[0]);
    connection.setAutoCommit(false);
    var insert = connection.prepareStatement("insert into kept values (?) returning n");
    for (var lines = new Scanner(System.in); lines.hasNextInt() && connection.isValid(30); ) {
      insert.setInt(1, lines.nextInt());
      var rows = insert.executeQuery();
      rows.next();
      int kept = rows.getInt(1);
      connection.commit();
      System.out.println(kept + " " + connection.unwrap(PGConnection.class).getBackendPID());
    }
  }
}
