package api

import (
	"cmp"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/go-chi/chi/v5"

	"unibus.internal/services/membership/internal/api/route"
)

// Every Range header gives either existing bytes or the whole file.
func FuzzParseRange(f *testing.F) {
	for _, s := range []string{
		"bytes=0-", "bytes=-5", "bytes=5-9", "bytes=9-5", "bytes=18446744073709551616-",
		"bytes=-", "bytes=--1", "lines=1-2", "bytes=0-9223372036854775807",
	} {
		f.Add(s, int64(10))
	}
	f.Fuzz(func(t *testing.T, header string, size int64) {
		size &= math.MaxInt64
		offset, n, partial, err := parseRange(header, size)
		switch {
		case err != nil:
		case offset < 0 || n < 0 || offset > size || n > size-offset, partial && n == 0, !partial && (offset != 0 || n != size):
			t.Errorf("%q of %d: %d bytes from %d, partial %v", header, size, n, offset, partial)
		}
	})
}

// The auth middleware leaves only the body of the upload route unread, however the path is escaped.
// Otherwise nobody would check another body against its signature.
func TestOnlyUploadBodyIsStreamed(t *testing.T) {
	s, _ := newTestServer(t, nil)
	streams := func(r *http.Request) bool {
		route := s.routes.Find(chi.NewRouteContext(), r.Method, cmp.Or(r.URL.RawPath, r.URL.Path))
		return slices.ContainsFunc(operations(),
			func(o operation) bool { return o.Method == r.Method && o.Path == route && o.DefersBodyRead() })
	}
	for _, q := range []struct {
		method, path string
		want         bool
	}{
		{"PUT", "/v1/rooms/ops/blobs/x", true},
		{"PUT", "/v1/rooms/ops/blobs/a%20b", true},
		{"PUT", "/v1/rooms/ops/blobs/a%2Cb", true},
		{"GET", "/v1/rooms/ops/blobs/x", false},
		{"POST", "/v1/rooms/ops/blobs/x", false},
		{"DELETE", "/v1/rooms/ops/blobs/x", false},
		{"PUT", "/v1/rooms/ops/blobs", false},
		{"PUT", "/v1/rooms/ops/blobs/", false},
		{"PUT", "/v1/rooms/ops/blobs/x/y", false},
		{"PUT", "/v1/rooms/ops/members/alice", false},
		{"PUT", "/v1/me/encryption-key", false},
		{"put", "/v1/rooms/ops/blobs/x", false},
	} {
		r := httptest.NewRequest(http.MethodGet, q.path, nil)
		r.Method = q.method
		if got := streams(r); got != q.want {
			t.Errorf("%s %s: %v", q.method, q.path, got)
		}
	}
	n := 0
	for _, o := range operations() {
		if o.StreamsBody {
			n++
		}
	}
	if n != 1 {
		t.Errorf("%d routes take streams", n)
	}
}

// The chunk timeout must not count while the store waits for a leader. HTTP/2 would close the body, and
// the client would get a final response.
func TestChunkTimeoutExcludesStoreWait(t *testing.T) {
	t.Parallel()
	const timeout = 2 * time.Second // a slow machine must pass a byte on in this time
	body, client := io.Pipe()
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := &exchange{w: w, r: r}
		for i := range 2 {
			<-time.After(time.Duration(i) * 2 * timeout)
			go func() { _, _ = client.Write([]byte("x")) }()
			if _, err := x.readChunk(make([]byte, 1), timeout); err != nil {
				t.Errorf("piece %d over %s: %v", i, r.Proto, err)
			}
		}
		_ = client.Close()
	}))
	srv.EnableHTTP2 = true
	srv.StartTLS()
	defer srv.Close()
	resp, err := srv.Client().Post(srv.URL, route.ContentTypeBinary, body)
	if err != nil || resp.ProtoMajor != 2 {
		t.Fatal(resp, err)
	}
	_ = resp.Body.Close()
}
