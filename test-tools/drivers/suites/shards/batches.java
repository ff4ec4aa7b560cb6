/** pgjdbc on the tables of drivers.ts. */
import java.io.StringReader;
import java.io.StringWriter;
import java.math.BigDecimal;
import java.sql.*;
import java.util.*;
import org.postgresql.PGConnection;

public class Batches {
  static void say(String step, Object seen) {
    System.out.println(step + "\t" + seen);
  }

  static List<String> column(ResultSet rows) throws SQLException {
    var all = new ArrayList<String>();
    while (rows.next()) all.add(rows.getString(1));
    return all;
  }

  /** With `twice`, the last row is there already. */
  static String insert(Connection db, int id, boolean twice) throws SQLException {
    try (var insert = db.prepareStatement("insert into items values (?, ?, ?, ?, ?)")) {
      for (int tenant = 1; tenant <= 21; tenant++) {
        insert.setInt(1, tenant);
        insert.setInt(2, twice && tenant == 21 ? id - 1 : id);
        insert.setString(3, "n'" + tenant);
        insert.setArray(4, db.createArrayOf("text", new String[] {"a b", null}));
        insert.setBigDecimal(5, BigDecimal.valueOf(tenant, 1));
        insert.addBatch();
      }
      return Arrays.toString(insert.executeBatch());
    } catch (BatchUpdateException error) {
      if (!twice) throw error;
      return error.getSQLState();
    }
  }

  static void batches(String url, String options, int id) throws SQLException {
    try (var db = DriverManager.getConnection(url + "&" + options)) {
      say("batch, " + options, insert(db, id, false));
      say("failing batch, " + options, insert(db, id + 1, true));
      db.setAutoCommit(false);
      insert(db, id + 2, false);
      var savepoint = db.setSavepoint();
      say("batches with a savepoint, " + options, insert(db, id + 3, true));
      db.rollback(savepoint);
      try (var people = db.prepareStatement("insert into people (name) values (?)", new String[] {"id"})) {
        for (int at = 0; at < 8; at++) {
          people.setString(1, "p" + at);
          people.addBatch();
        }
        people.executeBatch();
        say("generated keys, " + options, column(people.getGeneratedKeys()));
      }
      try (var texts = db.createStatement()) {
        texts.addBatch("update items set price = price + 1 where id = " + id);
        texts.addBatch("delete from items where tenant in (1, 2, 3) and id = " + id);
        texts.addBatch("insert into kinds (name) values ('k')");
        say("batch of texts, " + options, Arrays.toString(texts.executeBatch()));
      }
      try (var select = db.prepareStatement("select id from items where tenant = ? order by id")) {
        select.setFetchSize(1);
        var seen = new ArrayList<Object>();
        for (int tenant = 1; tenant <= 8; tenant++) {
          select.setLong(1, tenant);
          seen.add(column(select.executeQuery()));
        }
        say("fetch size, " + options, seen);
      }
      db.commit();
    }
  }

  public static void main(String[] args) throws Exception {
    int id = 0;
    for (var options : List.of("prepareThreshold=5", "prepareThreshold=-1", "reWriteBatchedInserts=true",
        "autosave=always&cleanupSavepoints=true", "preferQueryMode=simple")) {
      batches(args[0], options, id += 10);
    }
    try (var db = DriverManager.getConnection(args[0])) {
      var copy = db.unwrap(PGConnection.class).getCopyAPI();
      say("copyIn", copy.copyIn("copy items (tenant, id) from stdin csv", new StringReader("1,0\n2,0\n3,0\n4,0\n")));
      var names = new StringReader("name\r\n\"a\nb\"\r\nc\r\nd");
      say("copyIn without the key", copy.copyIn("copy people (name) from stdin (format csv, header match)", names));
      say("copyOut", copy.copyOut("copy items to stdout", new StringWriter()));
      say("metadata", column(db.getMetaData().getPrimaryKeys(null, "public", "items")).size());
    }
  }
}
