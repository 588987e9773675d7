import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.io.StringReader;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.storage.Converter;
import org.apache.kafka.connect.storage.HeaderConverter;

/**
 * Runs Debezium's engine with the connector's settings in the first argument, and converts each record as Kafka Connect does.
 *
 * <p>Prints one line per record: the topic, the key, the value, and the name and value of each header. Bytes are in
 * hexadecimal, and null is "-".
 */
public class Engine {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new StringReader(arguments[0]));
        var keys = (Converter) create(settings, "key.converter");
        keys.configure(options(settings, "key.converter."), true);
        var values = (Converter) create(settings, "value.converter");
        values.configure(options(settings, "value.converter."), false);
        var headers = (HeaderConverter) create(settings, "header.converter");
        var options = options(settings, "header.converter.");
        options.put("converter.type", "header");
        headers.configure(options);

        DebeziumEngine.create(Connect.class)
            .using(settings)
            .using((success, message, error) -> {
                System.err.println(message);
                if (error != null) {
                    error.printStackTrace();
                }
                Runtime.getRuntime().halt(1);
            })
            .notifying((events, committer) -> {
                for (var event : events) {
                    System.out.println(line(event.value(), keys, values, headers));
                    committer.markProcessed(event);
                }
                committer.markBatchFinished();
            })
            .build()
            .run();
    }

    private static String line(SourceRecord record, Converter keys, Converter values, HeaderConverter headers) {
        var topic = record.topic();
        var line = new StringBuilder(topic);
        line.append(hex(keys.fromConnectData(topic, record.keySchema(), record.key())));
        line.append(hex(values.fromConnectData(topic, record.valueSchema(), record.value())));
        for (var header : record.headers()) {
            line.append(' ').append(header.key());
            line.append(hex(headers.fromConnectHeader(topic, header.key(), header.schema(), header.value())));
        }
        return line.toString();
    }

    private static String hex(byte[] bytes) {
        return " " + (bytes == null ? "-" : HexFormat.of().formatHex(bytes));
    }

    private static Object create(Properties settings, String name) throws Exception {
        return Class.forName(settings.getProperty(name)).getConstructor().newInstance();
    }

    private static Map<String, String> options(Properties settings, String prefix) {
        var options = new HashMap<String, String>();
        for (var name : settings.stringPropertyNames()) {
            if (name.startsWith(prefix)) {
                options.put(name.substring(prefix.length()), settings.getProperty(name));
            }
        }
        return options;
    }
}
