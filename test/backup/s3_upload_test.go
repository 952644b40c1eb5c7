package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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
// error. It works in a bucket that is encrypted with a KMS key, and passes on rclone's explanation of a mistake.
func TestS3UploadsHaveChecksumsAndAreRetried(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	rclone, server := external.Find(t, "rclone", "rclone"), external.S3(t, "offsite")
	const setting = "RCLONE_CONFIG_OFFSITE_"
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(server[setting+"ENDPOINT"])))
	proxy.ModifyResponse = replaceMultipartETags
	bucket := &strictBucket{next: proxy}
	relay := httptest.NewServer(bucket)
	defer relay.Close()
	dir := t.TempDir()
	config := fmt.Sprintf("[offsite]\ntype = s3\nprovider = Other\nendpoint = %s\naccess_key_id = %s\nsecret_access_key = %s\n",
		relay.URL, server[setting+"ACCESS_KEY_ID"], server[setting+"SECRET_ACCESS_KEY"])
	config += strings.NewReplacer("[offsite]", "[minio]", "provider = Other", "provider = Minio").Replace(config)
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

	// Since version 1.62, rclone compares ETags if it knows the provider.
	if _, err := run([]byte("data"), "bash", script, "minio:unibus", "store", "encrypted.state", "4"); err != nil {
		t.Errorf("an upload with KMS encryption: %v", err)
	}

	if _, err := run(nil, "bash", script, "mistyped:unibus", "list"); err == nil || !strings.Contains(err.Error(), "find section in config file") {
		t.Errorf("a mistyped remote: %v", err)
	}
}

var multipartETag = regexp.MustCompile(`[0-9a-f]{32}(-[0-9]+)`)

// replaceMultipartETags makes a response look like one from a bucket with KMS encryption, in which an object's ETag isn't
// derived from the checksums of its parts.
func replaceMultipartETags(response *http.Response) error {
	replacement := strings.Repeat("7", 32) + "$1"
	if etag := response.Header.Get("Etag"); etag != "" {
		response.Header.Set("Etag", multipartETag.ReplaceAllString(etag, replacement))
	}

	// The response that completes an upload has the ETag in its body.
	if !response.Request.URL.Query().Has("uploadId") {
		return nil
	}
	body, err := io.ReadAll(response.Body)
	err = errors.Join(err, response.Body.Close())
	response.Body = io.NopCloser(bytes.NewReader(multipartETag.ReplaceAll(body, []byte(replacement))))
	return err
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
