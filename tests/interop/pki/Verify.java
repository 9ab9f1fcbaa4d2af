import java.io.FileInputStream;
import java.security.GeneralSecurityException;
import java.security.cert.CertPathValidator;
import java.security.cert.CertificateFactory;
import java.security.cert.PKIXParameters;
import java.security.cert.TrustAnchor;
import java.security.cert.X509Certificate;
import java.util.List;
import java.util.Set;

/** Prints for each folder whether svid.pem leads to root.pem. */
class Verify {
    public static void main(String[] folders) throws Exception {
        var factory = CertificateFactory.getInstance("X.509");
        for (String folder : folders) {
            try (var root = new FileInputStream(folder + "/root.pem"); var svid = new FileInputStream(folder + "/svid.pem")) {
                var parameters = new PKIXParameters(Set.of(new TrustAnchor((X509Certificate) factory.generateCertificate(root), null)));
                parameters.setRevocationEnabled(false);
                var path = factory.generateCertPath(List.copyOf(factory.generateCertificates(svid)));
                CertPathValidator.getInstance("PKIX").validate(path, parameters);
                System.out.println(true);
            } catch (GeneralSecurityException refused) {
                System.out.println(false);
            }
        }
    }
}
