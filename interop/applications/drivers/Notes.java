import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.sql.DriverManager;
import java.sql.SQLException;

/** The service of notes.py, with one JDBC connection at its defaults. */
public class Notes {
    public static void main(String[] arguments) throws Exception {
        var db = DriverManager.getConnection("jdbc:sqlite:" + arguments[0]);
        db.createStatement().execute("CREATE TABLE IF NOT EXISTS note (text)");
        var insert = db.prepareStatement("INSERT INTO note VALUES (?)");
        var select = db.prepareStatement("SELECT text FROM note");
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[1])), 0);
        server.createContext("/", exchange -> {
            var body = new StringBuilder();
            try (exchange) {
                if (exchange.getRequestMethod().equals("POST")) {
                    insert.setString(1, exchange.getRequestURI().getPath().substring(1));
                    insert.executeUpdate();
                } else {
                    try (var rows = select.executeQuery()) {
                        while (rows.next()) body.append(rows.getString(1)).append('\n');
                    }
                }
                exchange.sendResponseHeaders(200, 0);
                exchange.getResponseBody().write(body.toString().getBytes());
            } catch (SQLException error) {
                error.printStackTrace();
                throw new IOException(error);
            }
        });
        server.start();
    }
}
