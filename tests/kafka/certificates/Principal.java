import java.io.FileInputStream;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;

/** Principal FILE: prints a certificate's subject as Kafka's ACLs name it. */
public final class Principal {
    private Principal() {}

    public static void main(String[] arguments) throws Exception {
        try (var file = new FileInputStream(arguments[0])) {
            var certificate = (X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(file);
            System.out.print(certificate.getSubjectX500Principal().getName());
        }
    }
}
