package backup

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The nodes' upload script sends a checksum with all data, which AWS requires in a bucket with Object Lock, and survives a temporary
// error. It also passes on rclone's explanation of a mistake.
func TestS3UploadsHaveChecksumsAndAreRetried(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	rclone, server := external.Find(t, "rclone", "rclone"), external.S3(t, "offsite")
	const setting = "RCLONE_CONFIG_OFFSITE_"
	bucket := &strictBucket{next: httputil.NewSingleHostReverseProxy(must(url.Parse(server[setting+"ENDPOINT"])))}
	relay := httptest.NewServer(bucket)
	defer relay.Close()
	dir := t.TempDir()
	config := fmt.Sprintf("[offsite]\ntype = s3\nprovider = Other\nendpoint = %s\naccess_key_id = %s\nsecret_access_key = %s\n",
		relay.URL, server[setting+"ACCESS_KEY_ID"], server[setting+"SECRET_ACCESS_KEY"])
	if err := os.WriteFile(filepath.Join(dir, "rclone.conf"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(stdin []byte, program string, args ...string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir = dir
		cmd.Env = []string{"HOME=" + dir, "PATH=" + filepath.Dir(rclone) + ":" + os.Getenv("PATH")}
		cmd.Stdin = bytes.NewReader(stdin)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, &stderr)
		}
		return out, err
	}
	cluster.WaitReady(t, 2*time.Minute, "the S3 server to accept uploads", func() error {
		_, err := run([]byte("x"), rclone, "--config", "rclone.conf", "--s3-upload-cutoff", "0", "rcat", "offsite:unibus/ready")
		return err
	})

	script := cluster.RepositoryFile("cli/unibusctl/internal/ops/offsite/place.sh")
	for name, size := range map[string]int{"small.state": 2000, "large.backup": 20 << 20} {
		data := bytes.Repeat([]byte("data"), size/4)
		bucket.failsNext.Store(true)
		if _, err := run(data, "bash", script, "offsite:unibus", "store", name, strconv.Itoa(size)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if bucket.failsNext.Load() {
			t.Errorf("%s: no request has failed, so nothing was retried", name)
		}
		if stored, err := run(nil, "bash", script, "offsite:unibus", "fetch", name); err != nil || !bytes.Equal(stored, data) {
			t.Errorf("%s: read back %d of %d bytes: %v", name, len(stored), size, err)
		}
	}
	if _, err := run(nil, "bash", script, "mistyped:unibus", "list"); err == nil || !strings.Contains(err.Error(), "find section in config file") {
		t.Errorf("a mistyped remote: %v", err)
	}
}

// strictBucket passes requests on to an S3 server, but rejects data without a checksum, as AWS does in a bucket with Object Lock.
type strictBucket struct {
	next      http.Handler
	failsNext atomic.Bool // the next upload of data gets a temporary error
}

func (b *strictBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	reject := func(status int, code string) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(status)
		_, _ = io.WriteString(w, "<Error><Code>"+code+"</Code></Error>")
	}
	hasChecksum := false
	for name := range r.Header {
		hasChecksum = hasChecksum || name == "Content-Md5" || name == "X-Amz-Trailer" || strings.HasPrefix(name, "X-Amz-Checksum-")
	}
	switch hasData := r.Method == http.MethodPut && r.ContentLength != 0; {
	case hasData && !hasChecksum:
		reject(http.StatusBadRequest, "MissingChecksum")
	case hasData && b.failsNext.Swap(false):
		reject(http.StatusServiceUnavailable, "SlowDown")
	default:
		b.next.ServeHTTP(w, r)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
