import io.nats.client.Connection;
import io.nats.client.ConnectionListener;
import io.nats.client.Nats;
import io.nats.client.Options;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The program of ../../echo with jnats. */
public final class Echo {
  private Echo() {}

  public static void main(String[] args) throws GeneralSecurityException, InterruptedException, IOException {
    CountDownLatch closed = new CountDownLatch(1);
    Options.Builder options = optionsFromEnvironment().connectionListener((connection, event) -> {
      if (event == ConnectionListener.Events.RECONNECTED) {
        System.err.println("reconnected");
      }
      if (event == ConnectionListener.Events.CLOSED) {
        closed.countDown();
      }
    });
    Connection nc = Nats.connect(options.build());
    nc.createDispatcher(request -> nc.publish(request.getReplyTo(), request.getData())).subscribe(args[0]);
    closed.await();
    System.err.println("closed: " + nc.getLastError());
    System.exit(1);
  }

  private static Options.Builder optionsFromEnvironment() throws GeneralSecurityException, IOException {
    Map<String, String> env = System.getenv();
    Options.Builder options = new Options.Builder()
        .servers(env.get("NATS_URL").split(","))
        .maxReconnects(-1);
    if (env.containsKey("NATS_CA")) {
      options.sslContext(trust(Path.of(env.get("NATS_CA"))));
    }
    if (env.containsKey("NATS_PASSWORD")) {
      options.userInfo("app", env.get("NATS_PASSWORD"));
    }
    if (env.containsKey("NATS_NKEY")) {
      String seed = Files.readString(Path.of(env.get("NATS_NKEY")));
      options.authHandler(Nats.staticCredentials(null, seed.toCharArray()));
    }
    if (env.containsKey("NATS_CREDS")) {
      options.authHandler(Nats.credentials(env.get("NATS_CREDS")));
    }
    if (env.containsKey("NATS_PERSIST")) {
      options.connectionTimeout(Duration.ofSeconds(5)).pingInterval(Duration.ofSeconds(5));
    }
    return options;
  }

  private static SSLContext trust(Path ca) throws GeneralSecurityException, IOException {
    KeyStore roots = KeyStore.getInstance(KeyStore.getDefaultType());
    roots.load(null, null);
    try (InputStream file = Files.newInputStream(ca)) {
      roots.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
    }
    TrustManagerFactory managers = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    managers.init(roots);
    SSLContext context = SSLContext.getInstance("TLS");
    context.init(null, managers.getTrustManagers(), null);
    return context;
  }
}
