import com.fasterxml.jackson.core.json.JsonReadFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.DataInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.message.RequestHeaderData;
import org.apache.kafka.common.message.ResponseHeaderData;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.requests.RequestUtils;
import org.apache.kafka.common.utils.Utils;

/**
 * A connection that sends single requests, encoded and decoded by the message classes of kafka-clients.
 * Requests are written as JSON. Fields that a version lacks are left out, and fields that the JSON lacks get their defaults.
 */
final class Wire implements AutoCloseable {
    private static final ObjectMapper JSON = JsonMapper.builder()
            .enable(JsonReadFeature.ALLOW_SINGLE_QUOTES, JsonReadFeature.ALLOW_UNQUOTED_FIELD_NAMES)
            .enable(JsonReadFeature.ALLOW_JAVA_COMMENTS)
            .build();
    private static final Map<String, JsonNode> SCHEMAS = new ConcurrentHashMap<>();

    private final Socket socket;
    private final DataInputStream input;
    private int correlation;
    private ApiMessageType type;
    private short version;
    /** The last response, for what JSON cannot show. */
    ApiMessage response;

    Wire(String address) throws IOException {
        socket = new Socket(address.split(":")[0], Integer.parseInt(address.split(":")[1]));
        socket.setSoTimeout(Scenario.DEADLINE_MS);
        input = new DataInputStream(socket.getInputStream());
    }

    static ApiMessageType type(String api) {
        return ApiMessageType.valueOf(api.replaceAll("(?<=.)([A-Z])", "_$1").toUpperCase());
    }

    static String base64(ByteBuffer bytes) {
        return Base64.getEncoder().encodeToString(Utils.toArray(bytes));
    }

    JsonNode send(String api, int version, String request, Object... arguments) throws Exception {
        write(api, version, request, arguments);
        return read();
    }

    void write(String api, int version, String request, Object... arguments) throws Exception {
        this.type = type(api);
        this.version = (short) version;
        JsonNode json = JSON.readTree(request.formatted(arguments));
        complete((ObjectNode) json, schema(api + "Request"));
        var message = (ApiMessage) converter("Request").getMethod("read", JsonNode.class, short.class).invoke(null, json, this.version);
        var header = new RequestHeaderData()
                .setRequestApiKey(type.apiKey())
                .setRequestApiVersion(this.version)
                .setCorrelationId(++correlation)
                .setClientId("wire");
        writeFrame(Utils.toArray(RequestUtils.serialize(header, type.requestHeaderVersion(this.version), message, this.version)));
    }

    JsonNode read() throws Exception {
        var frame = new ByteBufferAccessor(ByteBuffer.wrap(readFrame()));
        if (new ResponseHeaderData(frame, type.responseHeaderVersion(version)).correlationId() != correlation) {
            throw new AssertionError("the response has another correlation id");
        }
        response = type.newResponse();
        response.read(frame, version);
        if (frame.remaining() > 0) {
            throw new AssertionError(frame.remaining() + " bytes follow the response");
        }
        return (JsonNode) converter("Response").getMethod("write", response.getClass(), short.class).invoke(null, response, version);
    }

    void writeFrame(byte[] bytes) throws IOException {
        socket.getOutputStream().write(ByteBuffer.allocate(4 + bytes.length).putInt(bytes.length).put(bytes).array());
    }

    byte[] readFrame() throws IOException {
        byte[] bytes = new byte[input.readInt()];
        input.readFully(bytes);
        return bytes;
    }

    /**
     * Checks the last response against a pattern. Only the pattern's fields are compared, and only those that the version has.
     * Lists must have the pattern's length and order. Every error code that the pattern does not name must be 0.
     */
    JsonNode expect(JsonNode found, String pattern, Object... arguments) throws IOException {
        compare(type.name, JSON.readTree(pattern.formatted(arguments)), found);
        return found;
    }

    private void compare(String path, JsonNode expected, JsonNode found) {
        if (expected.isObject() && found.isObject()) {
            if (!expected.has("errorCode") && found.path("errorCode").asInt() != 0) {
                throw new AssertionError(path + " has error " + found.get("errorCode"));
            }
            for (var field : expected.properties()) {
                if (found.has(field.getKey())) {
                    compare(path + "." + field.getKey(), field.getValue(), found.get(field.getKey()));
                } else if (schema(type.name + "Response").findValuesAsText("name").stream().noneMatch(field.getKey()::equalsIgnoreCase)) {
                    throw new AssertionError(path + " has no field " + field.getKey() + " in any version");
                }
            }
        } else if (expected.isArray() && found.isArray() && expected.size() == found.size()) {
            for (int index = 0; index < expected.size(); index++) {
                compare(path + "[" + index + "]", expected.get(index), found.get(index));
            }
        } else if (!expected.toString().equals(found.toString())) {
            throw new AssertionError(path + " is " + found + ", not " + expected);
        }
    }

    private Class<?> converter(String kind) throws ClassNotFoundException {
        return Class.forName("org.apache.kafka.common.message." + type.name + kind + "DataJsonConverter");
    }

    private static JsonNode schema(String message) {
        return SCHEMAS.computeIfAbsent(message, name -> {
            try (var file = Wire.class.getResourceAsStream("/common/message/" + name + ".json")) {
                return JSON.readTree(file);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        });
    }

    private void complete(ObjectNode json, JsonNode schema) throws IOException {
        Map<String, JsonNode> fields = new HashMap<>();
        for (JsonNode field : schema.get("fields")) {
            String name = field.get("name").asText();
            fields.put(Character.toLowerCase(name.charAt(0)) + name.substring(1), field);
        }
        for (var given : json.properties()) {
            if (!fields.containsKey(given.getKey())) {
                throw new AssertionError(schema.get("name") + " has no field " + given.getKey());
            }
        }
        for (var field : fields.entrySet()) {
            JsonNode value = json.get(field.getKey());
            if (!includes(field.getValue().get("versions").asText())) {
                json.remove(field.getKey());
            } else if (value == null && !field.getValue().has("tag")) {
                json.set(field.getKey(), defaultOf(field.getValue()));
            } else if (value != null && field.getValue().has("fields")) {
                for (JsonNode element : value.isObject() ? List.of(value) : value) {
                    complete((ObjectNode) element, field.getValue());
                }
            }
        }
    }

    /** Whether a range such as "3", "3-5" or "3+" includes the request's version. */
    private boolean includes(String range) {
        String[] bounds = range.replace("+", "-" + Short.MAX_VALUE).split("-");
        return Short.parseShort(bounds[0]) <= version && version <= Short.parseShort(bounds[bounds.length - 1]);
    }

    private static JsonNode defaultOf(JsonNode field) throws IOException {
        String given = field.path("default").asText(), type = field.get("type").asText();
        return JSON.readTree(given.startsWith("0x") ? Long.decode(given).toString() : !given.isEmpty() ? given : switch (type) {
            case "string", "bytes" -> "''";
            case "bool" -> "false";
            case "uuid" -> "'" + Uuid.ZERO_UUID + "'";
            default -> type.startsWith("[]") ? "[]" : "0";
        });
    }

    @Override
    public void close() throws IOException {
        socket.close();
    }
}
