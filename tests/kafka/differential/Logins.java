import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.ByteBuffer;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.NameCallback;
import javax.security.auth.callback.PasswordCallback;
import javax.security.sasl.SaslClient;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.security.scram.internals.ScramSaslClient;

/** SCRAM logins and re-authentication. Both systems have the users ann and bob, with the same password. */
final class Logins {
    private static final String SHA_256 = "SCRAM-SHA-256", SHA_512 = "SCRAM-SHA-512", PASSWORD = "pencil";

    static void register(Differential all) {
        all.add("logins.scram", Logins::scram);
        all.add("logins.again", Logins::again);
    }

    private static void scram(Scenario s) {
        for (String mechanism : new String[] {SHA_256, SHA_512}) {
            s.note(mechanism, () -> login(connect(s), mechanism, "ann", PASSWORD));
            s.note(mechanism + " after handshake 0", () -> rawLogin(connect(s), mechanism));
            s.note(mechanism + " with a wrong password", () -> login(connect(s), mechanism, "ann", "pen"));
            s.note(mechanism + " with an unknown user", () -> login(connect(s), mechanism, "eve", PASSWORD));
        }
    }

    private static void again(Scenario s) {
        s.note("unchanged", () -> reauthenticate(s, SHA_256, "ann", PASSWORD));
        s.note("another mechanism", () -> reauthenticate(s, SHA_512, "ann", PASSWORD));
        s.note("another principal", () -> reauthenticate(s, SHA_256, "bob", PASSWORD));
        s.note("wrong password", () -> reauthenticate(s, SHA_256, "ann", "pen"));
    }

    private static Wire connect(Scenario s) throws Exception {
        return s.connect(System.getProperty("sasl"));
    }

    private static String reauthenticate(Scenario s, String mechanism, String user, String password) throws Exception {
        Wire wire = connect(s);
        String steps = login(wire, SHA_256, "ann", PASSWORD) + ", " + login(wire, mechanism, user, password);
        try {
            wire.send("Metadata", 1, "{topics: []}");
            return steps + ", served";
        } catch (IOException closed) {
            return steps + ", closed";
        }
    }

    private static String login(Wire wire, String mechanism, String user, String password) throws Exception {
        wire.expect(wire.send("SaslHandshake", 1, "{mechanism: '%s'}", mechanism), "{}");
        SaslClient client = client(mechanism, user, password);
        byte[] message = client.evaluateChallenge(new byte[0]);
        while (!client.isComplete()) {
            JsonNode response;
            try {
                response = wire.send("SaslAuthenticate", 2, "{authBytes: '%s'}", Wire.base64(ByteBuffer.wrap(message)));
            } catch (IOException closed) {
                return "no response";
            }
            if (response.get("errorCode").asInt() != 0) {
                return "error " + response.get("errorCode");
            }
            message = client.evaluateChallenge(response.get("authBytes").binaryValue());
        }
        return "ok";
    }

    private static String rawLogin(Wire wire, String mechanism) throws Exception {
        wire.expect(wire.send("SaslHandshake", 0, "{mechanism: '%s'}", mechanism), "{}");
        SaslClient client = client(mechanism, "ann", PASSWORD);
        byte[] message = client.evaluateChallenge(new byte[0]);
        while (!client.isComplete()) {
            wire.writeFrame(message);
            message = client.evaluateChallenge(wire.readFrame());
        }
        wire.send("Metadata", 1, "{topics: []}");
        return "ok";
    }

    private static SaslClient client(String mechanism, String user, String password) throws Exception {
        return new ScramSaslClient(ScramMechanism.forMechanismName(mechanism), callbacks -> {
            for (Callback callback : callbacks) {
                if (callback instanceof NameCallback name) {
                    name.setName(user);
                } else if (callback instanceof PasswordCallback secret) {
                    secret.setPassword(password.toCharArray());
                }
            }
        });
    }
}
