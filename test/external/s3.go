package external

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
)

// S3 starts SeaweedFS, an S3 server, on loopback until the test ends. It returns the variables that
// give rclone a remote of this name. The server needs some seconds before it accepts uploads.
func S3(t testing.TB, remote string) map[string]string {
	t.Helper()
	weed := Find(t, "weed", "")
	dir := t.TempDir()
	secret := rand.Text()
	config := filepath.Join(dir, "s3.json")
	identities := `{"identities":[{"name":"unibus","credentials":[{"accessKey":"unibus","secretKey":%q}],"actions":["Admin","Read","Write","List"]}]}`
	if err := os.WriteFile(config, fmt.Appendf(nil, identities, secret), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{
		"server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=" + dir, "-master.telemetry=false", "-master.volumeSizeLimitMB=16",
		"-volume.max=32", "-volume.minFreeSpace=0", "-filer", "-filer.localSocket=" + filepath.Join(dir, "filer.sock"),
		"-s3", "-s3.config=" + config, "-s3.localSocket=" + filepath.Join(dir, "s3.sock"), "-s3.port.iceberg=0",
	}
	port := cluster.ReservePorts(t)
	endpoint := "http://" + cluster.Loopback(port)
	for _, server := range []string{"s3", "master", "volume", "filer"} {
		args = append(args, fmt.Sprintf("-%s.port=%d", server, port), fmt.Sprintf("-%s.port.grpc=%d", server, port+1))
		port += 2
	}
	Start(t, weed, args...)
	prefix := "RCLONE_CONFIG_" + strings.ToUpper(remote) + "_"
	return map[string]string{
		"RCLONE_CONFIG": os.DevNull, prefix + "TYPE": "s3", prefix + "PROVIDER": "SeaweedFS", prefix + "ENDPOINT": endpoint,
		prefix + "ACCESS_KEY_ID": "unibus", prefix + "SECRET_ACCESS_KEY": secret,
	}
}
