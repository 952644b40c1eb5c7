package rooms

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// blobWorld is a cluster with members of the room ops, and a non-member.
type blobWorld struct {
	*world
	owner, writer, reader, nonMember *team.Person
	limits                           bus.BlobLimits
	serviceConn                      *nats.Conn // connected as membership, to see the stored chunks
}

// TestBlobs stores and reads files in a room of a real cluster, in every allowed way
// and in several forbidden ones. The subtest on permissions cannot run alone: it reads the file that the one
// on range requests stores.
func TestBlobs(t *testing.T) {
	tier.Slow(t, tier.Alone)
	t.Parallel()
	limits := "24MiB:12"
	if cluster.Full {
		limits = "2GiB:12"
	}
	w := newWorld(t, cluster.Options{
		Long: true, Edit: external.BehindBalancer,
		Env: map[cluster.Service]map[string]string{cluster.Membership: {
			"UNIBUS_BLOB_LIMITS": limits, "UNIBUS_MEMBER_LIMITS": "500:5000:512MiB:4GiB", // more than one room has
		}},
	})
	b := &blobWorld{
		world: w, owner: w.AddUser("olga"), writer: w.AddUser("willy"), reader: w.AddUser("rita"),
		nonMember: w.AddUser("stranger"),
	}
	var err error
	if b.limits, err = bus.ParseBlobLimits(limits); err != nil {
		t.Fatal(err)
	}
	w.AddRoom("ops", b.owner, bus.RoomOptions{})
	w.Join("ops", b.writer, bus.Writer)
	w.Join("ops", b.reader, bus.Reader)
	b.serviceConn, err = sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-files",
		Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.serviceConn.Close)
	cluster.WaitReady(t, 30*time.Second, "the store of files", func() error {
		_, err := b.SDK(t, b.reader).Blobs(t.Context(), "ops")
		return err
	})
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"file round trip", b.testFileRoundTrip},
		{"range requests", b.testRangeRequests},
		{"file permissions by role", b.testFilePermissionsByRole},
		{"tampered upload is rejected", b.testTamperedUploadIsRejected},
		{"damaged file is noticed", b.testDamagedFileIsNoticed},
		{"room file limits hold", b.testRoomFileLimitsHold},
		{"full store allows deletes", b.testFullStoreAllowsDeletes},
		{"slow HTTP2 upload succeeds", b.testSlowHTTP2UploadSucceeds},
		{"revoke aborts upload", b.testRevokeAbortsUpload},
		{"removal aborts download", b.testRemovalAbortsDownload},
		{"file commands", b.testFileCommands},
		{"encrypted files", b.testEncryptedFiles},
		{"node client interop", b.testNodeClientInterop},
		{"large file uses bounded memory", b.testLargeFileUsesBoundedMemory},
		{"uploads stream through proxies", b.testUploadsStreamThroughProxies},
		{"orphaned chunks are removed", b.testOrphanedChunksAreRemoved},
		{"transfers survive node kill", b.testTransfersSurviveNodeKill},
	} {
		t.Run(s.name, s.test)
	}
}

// randomBytes returns size random bytes.
func randomBytes(t testing.TB, size int64) []byte {
	t.Helper()
	data := make([]byte, size)
	if _, err := rand.Read(data); err != nil {
		t.Fatal(err)
	}
	return data
}

func sha256Hex(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

func (b *blobWorld) putFile(t testing.TB, p *team.Person, name bus.BlobName, data []byte) bus.BlobChange {
	t.Helper()
	done, err := b.SDK(t, p).PutBlob(t.Context(), "ops", name, bytes.NewReader(data), sdk.BlobOptions{Replace: true})
	if err != nil {
		t.Fatalf("put %s: %v", name, err)
	}
	return done
}

func (b *blobWorld) deleteAllFiles(t testing.TB) {
	t.Helper()
	c := b.SDK(t, b.owner)
	list, err := c.Blobs(t.Context(), "ops")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range list.Blobs {
		if done, err := c.DeleteBlob(t.Context(), "ops", f.Name); err != nil || done.Already || done.Blob.SHA256 != f.SHA256 {
			t.Fatalf("delete %s: %+v %v", f.Name, done, err)
		}
	}
	b.waitForNoChunks(t)
}

// blobStream returns the stream in which the files are stored.
func (b *blobWorld) blobStream(t testing.TB) (jetstream.JetStream, jetstream.Stream) {
	t.Helper()
	js, err := jetstream.New(b.serviceConn)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), files.Stream)
	if err != nil {
		t.Fatal(err)
	}
	return js, s
}

// countChunks returns the number of chunks and markers that the stream has for a room.
func (b *blobWorld) countChunks(t testing.TB, id bus.RoomID) (chunks, markers int) {
	t.Helper()
	_, s := b.blobStream(t)
	info, err := s.Info(t.Context(), jetstream.WithSubjectFilter("$O.UNIBUS_blobs.>"))
	if err != nil {
		t.Fatal(err)
	}
	for subject, n := range info.State.Subjects {
		switch {
		case n != 1:
			t.Errorf("%d messages of %s", n, subject)
		case strings.HasPrefix(subject, "$O.UNIBUS_blobs.C."+string(id)+"."):
			chunks++
		case strings.HasPrefix(subject, "$O.UNIBUS_blobs.U."+string(id)+"."):
			markers++
		}
	}
	return chunks, markers
}

// waitForNoChunks waits until no chunk and no marker of the room ops is left.
func (b *blobWorld) waitForNoChunks(t testing.TB) {
	t.Helper()
	cluster.WaitFor(t, 10*time.Second, "the last chunk to be removed", func() error {
		if chunks, markers := b.countChunks(t, "ops"); chunks+markers > 0 {
			return fmt.Errorf("%d chunks and %d markers are left", chunks, markers)
		}
		return nil
	})
}

// A stored file of any size must come back byte for byte. Storing it again must change
// nothing.
func (b *blobWorld) testFileRoundTrip(t *testing.T) {
	for i, size := range []int64{0, 1, files.ChunkSize - 1, files.ChunkSize, files.ChunkSize + 1, 3*files.ChunkSize + 7, 5 << 20} {
		data := randomBytes(t, size)
		name := bus.BlobName(fmt.Sprintf("file %d, a+b=c@~_.txt", i))
		if i > 1 {
			name = bus.BlobName(fmt.Sprintf("Störung (%d) #1 100%%\u202f障害.txt", i))
		}
		done := b.putFile(t, b.writer, name, data)
		if done.Already || done.Blob.Size != size || done.Blob.SHA256 != sha256Hex(data) || done.Blob.CreatedBy != b.writer.Key().NKey() {
			t.Errorf("%d bytes: %+v", size, done)
		}
		if done := b.putFile(t, b.owner, name, data); !done.Already || done.Blob.CreatedBy != b.writer.Key().NKey() {
			t.Errorf("%d bytes again: %+v", size, done)
		}
		var out bytes.Buffer
		info, err := b.SDK(t, b.reader).GetBlob(t.Context(), "ops", name, &out, sdk.BlobOptions{})
		if err != nil || !bytes.Equal(out.Bytes(), data) || info.SHA256 != sha256Hex(data) {
			t.Errorf("%d bytes: %+v %v, %d came back", size, info, err, out.Len())
		}
	}
	c := b.SDK(t, b.writer)
	other := randomBytes(t, 100)
	if _, err := c.PutBlob(t.Context(), "ops", "file 1, a+b=c@~_.txt", bytes.NewReader(other),
		sdk.BlobOptions{}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("another file of that name: %v", err)
	}
	// The name is refused before the body is read, so the wrong digest goes unnoticed.
	if resp := b.upload(t, 1, b.writer, "PUT", "/v1/rooms/ops/blobs/file%201,%20a+b=c@~_.txt", other, func(r *http.Request) {
		r.Header.Set("If-None-Match", "*")
		setBody(r, make([]byte, len(other)))
	}); resp.Status != http.StatusConflict {
		t.Errorf("another file of that name, before its body: %s", resp)
	}
	if done, err := c.PutBlob(t.Context(), "ops", "file 1, a+b=c@~_.txt", bytes.NewReader(other),
		sdk.BlobOptions{Replace: true}); err != nil || done.Already {
		t.Errorf("replaced: %+v %v", done, err)
	}
	list, err := c.Blobs(t.Context(), "ops")
	if err != nil || len(list.Blobs) != 7 || list.Blobs[6].SHA256 != sha256Hex(other) || list.MaxBytes != b.limits.Bytes ||
		list.MaxCount != b.limits.Count {
		t.Errorf("list: %+v %v", list, err)
	}
	if done, err := c.DeleteBlob(t.Context(), "ops", "nothing"); err != nil || !done.Already {
		t.Errorf("delete what is not there: %+v %v", done, err)
	}
	if _, err := c.GetBlob(t.Context(), "ops", "nothing", io.Discard, sdk.BlobOptions{}); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("get what is not there: %v", err)
	}
	b.deleteAllFiles(t)
}

// A stock HTTP client may ask for any part of a file. It must get that part or the
// whole file.
func (b *blobWorld) testRangeRequests(t *testing.T) {
	data := randomBytes(t, 2*files.ChunkSize+100)
	b.putFile(t, b.writer, "r", data)
	size, chunk := len(data), files.ChunkSize
	for _, r := range []struct {
		header     string
		status     int
		from, upTo int
	}{
		{"", 200, 0, size},
		{"bytes=0-", 206, 0, size},
		{"bytes=0-0", 206, 0, 1},
		{"bytes=5-9", 206, 5, 10},
		{fmt.Sprintf("bytes=%d-%d", chunk-1, chunk), 206, chunk - 1, chunk + 1},
		{fmt.Sprintf("bytes=%d-", chunk), 206, chunk, size},
		{fmt.Sprintf("bytes=%d-%d", 2*chunk, 10*size), 206, 2 * chunk, size},
		{"bytes=-7", 206, size - 7, size},
		{fmt.Sprintf("bytes=-%d", 2*size), 206, 0, size},
		{fmt.Sprintf("bytes=%d-", size), 416, 0, 0},
		{"bytes=-0", 416, 0, 0},
		{"bytes=9-5", 200, 0, size},
		{"bytes=1-2,4-5", 200, 0, size},
		{"lines=1-2", 200, 0, size},
		{"bytes=a-b", 200, 0, size},
	} {
		h := http.Header{}
		if r.header != "" {
			h.Set("Range", r.header)
		}
		resp, err := b.API(2, b.reader).Send(t.Context(), team.Request{Method: "GET", Path: "/v1/rooms/ops/blobs/r", Header: h})
		if err != nil || resp.Status != r.status {
			t.Fatalf("%q: %v %v, want %d", r.header, resp, err, r.status)
		}
		if r.status == 416 {
			if resp.Code() != bus.Invalid || resp.Header.Get("Content-Range") != fmt.Sprintf("bytes */%d", size) {
				t.Errorf("%q: %s %v", r.header, resp, resp.Header)
			}
			continue
		}
		want := ""
		if r.status == 206 {
			want = fmt.Sprintf("bytes %d-%d/%d", r.from, r.upTo-1, size)
		}
		if !bytes.Equal(resp.Body, data[r.from:r.upTo]) || resp.Header.Get("Content-Range") != want ||
			resp.Header.Get("Repr-Digest") != sig.DigestOf(data).Field() || resp.Header.Get("ETag") != strconv.Quote(sha256Hex(data)) {
			t.Errorf("%q: %d bytes, %v", r.header, len(resp.Body), resp.Header)
		}
	}
	for tag, want := range map[string]int{strconv.Quote(sha256Hex(data)): 200, strconv.Quote(sha256Hex(nil)): 409, "x": 400} {
		resp, err := b.API(3, b.reader).Send(t.Context(),
			team.Request{Method: "GET", Path: "/v1/rooms/ops/blobs/r", Header: http.Header{"If-Match": {tag}}})
		if err != nil || resp.Status != want {
			t.Errorf("If-Match %s: %d %v, want %d", tag, resp.Status, err, want)
		}
	}
	// The API proposes a command with the name of the file. The name must be quoted as
	// one word.
	b.putFile(t, b.writer, "a .bashrc --force", data)
	resp, err := b.API(3, b.reader).Send(t.Context(),
		team.Request{
			Method: "GET", Path: "/v1/rooms/ops/blobs/a%20.bashrc%20--force",
			Header: http.Header{"If-Match": {strconv.Quote(sha256Hex(nil))}},
		})
	if err != nil || !strings.Contains(string(resp.Body), `"unibusctl room get ops 'a .bashrc --force'"`) {
		t.Errorf("another file now: %s %v", resp, err)
	}
}

// A file with a changed chunk must never look whole. The node cuts it off, unless the client has said that it compares the digest,
// as the SDK does.
func (b *blobWorld) testDamagedFileIsNoticed(t *testing.T) {
	b.deleteAllFiles(t)
	b.waitForNoChunks(t)
	data := randomBytes(t, 3*files.ChunkSize)
	b.putFile(t, b.writer, "damaged", data)
	defer b.deleteAllFiles(t)
	js, s := b.blobStream(t)
	var chunk *jetstream.RawStreamMsg
	cluster.WaitFor(t, 10*time.Second, "the second chunk", func() (err error) { // any replica responds, even one that lags
		chunk, err = s.GetLastMsgForSubject(t.Context(), "$O.UNIBUS_blobs.C.ops.*.1")
		return err
	})
	if _, err := js.Publish(t.Context(), chunk.Subject, make([]byte, files.ChunkSize)); err != nil {
		t.Fatal(err)
	}
	get := func(h http.Header) (*team.Response, error) {
		return b.API(1, b.reader).Send(t.Context(), team.Request{Method: "GET", Path: "/v1/rooms/ops/blobs/damaged", Header: h})
	}
	cluster.WaitFor(t, 10*time.Second, "the node to cut the file off", func() error {
		if _, err := get(nil); !errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})
	cluster.WaitFor(t, 10*time.Second, "the SDK to refuse the file", func() error {
		var got bytes.Buffer
		_, err := b.SDK(t, b.reader).GetBlob(t.Context(), "ops", "damaged", &got, sdk.BlobOptions{})
		if err == nil && !bytes.Equal(got.Bytes(), data) {
			t.Fatal("the SDK has accepted a damaged file")
		}
		if err == nil || bus.CodeOf(err) != bus.Internal {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})
	resp, err := get(http.Header{protocol.DigestCheckHeader: {protocol.DigestCheckClient}})
	if err != nil || len(resp.Body) != len(data) || resp.Header.Get("Repr-Digest") != sig.DigestOf(data).Field() {
		t.Errorf("a client that compares the digest got %v, want all bytes and the digest of the upload", err)
	}
}

// All members may read the files of a room. Writers and owners may also change them.
// Everybody else, admins included, gets NotFound.
func (b *blobWorld) testFilePermissionsByRole(t *testing.T) {
	former := b.AddUser("former")
	b.Join("ops", former, bus.Writer)
	if _, err := b.Store.RemoveMember(t.Context(), "ops", former.Key()); err != nil {
		t.Fatal(err)
	}
	body := []byte("contents")
	for _, row := range []struct {
		who       *team.Person
		get, list int
		put, del  int
	}{
		{b.owner, 200, 200, 201, 200},
		{b.writer, 200, 200, 201, 200},
		{b.reader, 200, 200, 403, 403},
		{former, 404, 404, 404, 404},
		{b.nonMember, 404, 404, 404, 404},
		{b.Admin, 404, 404, 404, 404},
		{team.NewPerson(t, "nobody"), 401, 401, 401, 401},
	} {
		for _, q := range []struct {
			method, path string
			want         int
		}{
			{"GET", "/v1/rooms/ops/blobs/r", row.get},
			{"GET", "/v1/rooms/ops/blobs", row.list},
			{"PUT", "/v1/rooms/ops/blobs/by-" + row.who.Name, row.put},
			{"DELETE", "/v1/rooms/ops/blobs/by-" + row.who.Name, row.del},
		} {
			resp := b.upload(t, 1, row.who, q.method, q.path, body, nil)
			if resp.Status != q.want {
				t.Errorf("%s %s as %s: %s, want %d", q.method, q.path, row.who.Name, resp, q.want)
			}
		}
	}
	if resp := b.upload(t, 1, b.owner, "PUT", "/v1/rooms/nowhere/blobs/x", body, nil); resp.Status != http.StatusNotFound {
		t.Errorf("put into no room: %s", resp)
	}
	archived := bus.RoomID("attic")
	b.AddRoom(archived, b.owner, bus.RoomOptions{})
	if resp := b.upload(t, 1, b.owner, "PUT", "/v1/rooms/attic/blobs/x", body, nil); resp.Status != 201 {
		t.Fatalf("put: %s", resp)
	}
	if resp := b.upload(t, 1, b.owner, "PUT", "/v1/rooms/attic/blobs/password", body, nil); resp.Status != 201 {
		t.Fatalf("put: %s", resp)
	}
	// Members may still read and delete the files of an archived room, until the files are
	// purged.
	for _, step := range []struct {
		messages string
		want     []string
	}{
		{"keep", []string{"PUT /y 409", "GET /x 200", "GET 200", "DELETE /password 200", "GET /password 404"}},
		{"purge", []string{"PUT /y 409", "GET /x 404", "GET 409", "DELETE /x 409"}},
	} {
		b.API(1, b.owner).Want(t, 200, "DELETE", "/v1/rooms/attic?messages="+step.messages, nil)
		for _, q := range step.want {
			words := strings.Fields(q)
			name := strings.Join(words[1:len(words)-1], "")
			if resp := b.upload(t, 2, b.owner, words[0], "/v1/rooms/attic/blobs"+name, body,
				nil); fmt.Sprint(resp.Status) != words[len(words)-1] {
				t.Errorf("in an archived room, %s: %s, want %s", step.messages, resp, q)
			}
		}
	}
	if chunks, _ := b.countChunks(t, archived); chunks != 0 {
		t.Errorf("%d chunks of a purged room are left", chunks)
	}
	// A file name must be one segment of a path, and show what it is.
	for _, name := range []string{"%20a", "a%20", "-rf", "fdp%E2%80%AEexe", "a%FF", strings.Repeat("x", 256)} {
		if resp := b.upload(t, 1, b.owner, "PUT", "/v1/rooms/ops/blobs/"+name, body,
			nil); resp.Status != http.StatusBadRequest && resp.Status != http.StatusUnauthorized {
			t.Errorf("the name %q: %s", name, resp)
		}
	}
	// Escaping does not change a name.
	if resp := b.upload(t, 1, b.owner, "PUT", "/v1/rooms/ops/blobs/a%2Bb%2C%63", body, nil); resp.Status != 201 {
		t.Errorf("an escaped name: %s", resp)
	}
	if resp := b.upload(t, 1, b.owner, "GET", "/v1/rooms/ops/blobs/a+b,c", nil, nil); resp.Status != 200 || !bytes.Equal(resp.Body, body) {
		t.Errorf("the same name: %s", resp)
	}
	// Only the path of a file accepts a file as the body.
	for _, path := range []string{"/v1/rooms/ops", "/v1/rooms/ops/blobs", "/v1/rooms/ops/blobs/x/y", "/v1/rooms/ops/blobs/x/"} {
		if resp := b.upload(t, 1, b.owner, "PUT", path, body, nil); resp.Status/100 != 4 {
			t.Errorf("PUT %s: %s", path, resp)
		}
	}
}

// upload sends a signed request. body is the file of a PUT; other methods have no
// body. edit may change the request after it is signed.
func (b *blobWorld) upload(t testing.TB, node int, p *team.Person, method, path string, body []byte, edit func(*http.Request)) *team.Response {
	t.Helper()
	if method != http.MethodPut {
		body = nil
	}
	resp, err := b.API(node, p).Send(t.Context(),
		team.Request{Method: method, Path: path, Body: body, Stream: body != nil, Edit: func(r *http.Request) {
			if body != nil {
				r.Header.Set("Content-Type", "application/octet-stream")
			}
			if edit != nil {
				edit(r)
			}
		}})
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	return resp
}

// A body that does not match its signature must not be stored, not even a part of it.
func (b *blobWorld) testTamperedUploadIsRejected(t *testing.T) {
	b.deleteAllFiles(t)
	data := randomBytes(t, 3*files.ChunkSize+1)
	for name, edit := range map[string]func(r *http.Request){
		"another byte": func(r *http.Request) {
			other := bytes.Clone(data)
			other[len(other)-1] ^= 1
			setBody(r, other)
		},
		"longer":  func(r *http.Request) { setBody(r, append(bytes.Clone(data), 0)) },
		"shorter": func(r *http.Request) { setBody(r, data[:len(data)-1]) },
		"chunked": func(r *http.Request) { setBody(r, data); r.ContentLength = -1 },
		"trailers": func(r *http.Request) {
			setBody(r, data)
			r.ContentLength = -1
			r.Trailer = http.Header{"X-Checksum": {"1"}}
		},
		"another digest": func(r *http.Request) { r.Header.Set("Content-Digest", sig.DigestOf(data[1:]).Field()) },
		"encoded":        func(r *http.Request) { r.Header.Set("Content-Encoding", "gzip") },
	} {
		resp := b.upload(t, 1, b.writer, "PUT", "/v1/rooms/ops/blobs/x", data, edit)
		if resp.Status != http.StatusBadRequest && resp.Status != http.StatusUnauthorized {
			t.Errorf("%s: %s", name, resp)
		}
	}
	list, err := b.SDK(t, b.reader).Blobs(t.Context(), "ops")
	if err != nil || len(list.Blobs) > 0 {
		t.Errorf("stored all the same: %+v %v", list, err)
	}
	b.waitForNoChunks(t)
}

func setBody(r *http.Request, data []byte) {
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(data)), int64(len(data))
	r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(data)), nil }
}

// A room must never have more files or bytes than its limits allow, however many
// uploads run at once on all nodes. A refused upload must leave nothing behind.
func (b *blobWorld) testRoomFileLimitsHold(t *testing.T) {
	b.deleteAllFiles(t)
	data := randomBytes(t, 1000)
	var mu sync.Mutex
	codes := map[bus.Code]int{}
	store := func(n int, size int64) {
		var storing sync.WaitGroup
		for i := range n {
			p := []*team.Person{b.owner, b.writer}[i%2]
			storing.Go(func() {
				body := append(bytes.Clone(data), byte(i))
				r := b.API(i%3+1, p)
				var resp *team.Response
				for { // one user may have at most four uploads at once
					var err error
					resp, err = r.Send(t.Context(),
						team.Request{Method: "PUT", Path: fmt.Sprintf("/v1/rooms/ops/blobs/f%d-%d", size, i), Body: body})
					if err != nil {
						t.Error(err)
						return
					}
					if resp.Status != http.StatusTooManyRequests && resp.Status != http.StatusServiceUnavailable {
						break
					}
					cluster.Wait(t.Context(), 10*time.Millisecond)
				}
				mu.Lock()
				codes[resp.Code()]++
				mu.Unlock()
			})
		}
		storing.Wait()
	}
	store(b.limits.Count+4, 0)
	if codes[""] != b.limits.Count || codes[bus.Conflict] != 4 {
		t.Errorf("of %d files: %v", b.limits.Count+4, codes)
	}
	list, err := b.SDK(t, b.reader).Blobs(t.Context(), "ops")
	if err != nil || len(list.Blobs) != b.limits.Count {
		t.Errorf("%d files of %d, %v", len(list.Blobs), b.limits.Count, err)
	}
	if chunks, _ := b.countChunks(t, "ops"); chunks != b.limits.Count {
		t.Errorf("%d chunks of %d files", chunks, b.limits.Count)
	}
	b.deleteAllFiles(t)

	// A file that is too long must be refused by its Content-Length, before its body
	// is sent.
	long := func(n int64) *team.Response {
		return b.upload(t, 1, b.writer, "PUT", "/v1/rooms/ops/blobs/long", data, func(r *http.Request) {
			r.Body, r.GetBody, r.ContentLength = io.NopCloser(endlessReader{}), nil, n
			r.Header.Set("Expect", "100-continue")
		})
	}
	if resp := long(b.limits.Bytes + 1); resp.Status != http.StatusBadRequest {
		t.Errorf("one byte too long: %s", resp)
	}
	b.waitForNoChunks(t)
}

// When uploads have filled the store, members can still list and delete files.
func (b *blobWorld) testFullStoreAllowsDeletes(t *testing.T) {
	b.deleteAllFiles(t)
	js, s := b.blobStream(t)
	is := s.CachedInfo()
	small := is.Config
	small.MaxBytes = int64(is.State.Bytes) + 35<<19 // 16 MiB more than uploads may use
	if _, err := js.UpdateStream(t.Context(), small); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if _, err := js.UpdateStream(context.WithoutCancel(t.Context()), is.Config); err != nil {
			t.Error(err)
		}
	}()
	refused := false
	for size := int64(1 << 20); size > 1<<10; size /= 2 { // until nearly nothing fits
		_, err := b.SDK(t, b.writer).PutBlob(t.Context(), "ops", bus.BlobName(fmt.Sprint("f", size)),
			bytes.NewReader(randomBytes(t, size)), sdk.BlobOptions{})
		if bus.CodeOf(err) == bus.Conflict {
			refused = true
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if !refused {
		t.Fatal("nobody was refused")
	}
	b.deleteAllFiles(t)
}

// An upload over HTTP/2, which curl uses, may take as long as any other.
func (b *blobWorld) testSlowHTTP2UploadSucceeds(t *testing.T) {
	cluster.RequireFull(t)
	transport := &http.Transport{TLSClientConfig: b.TLSConfig.Clone(), ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	by := b.API(1, b.writer)
	by.HTTP = &http.Client{Transport: transport}
	data := randomBytes(t, 4*files.ChunkSize)
	up := b.startSlowUpload(t, by, "slow", data)
	for n := 0; n < len(data); n += files.ChunkSize {
		cluster.Wait(t.Context(), 12*time.Second)
		if _, err := up.w.Write(data[n : n+files.ChunkSize]); err != nil {
			t.Fatal(err)
		}
	}
	_ = up.w.Close()
	if r := <-up.response; r == nil || r.Status != http.StatusCreated {
		t.Errorf("answered %v", r)
	}
	b.deleteAllFiles(t)
}

// endlessReader is a body that never ends.
type endlessReader struct{}

func (endlessReader) Read(p []byte) (int, error) { return len(p), nil }

// slowUpload is an upload whose body the test writes in parts.
type slowUpload struct {
	w        *io.PipeWriter
	response chan *team.Response
}

func (b *blobWorld) startSlowUpload(t testing.TB, by *team.Client, name string, data []byte) slowUpload {
	t.Helper()
	r, w := io.Pipe()
	s := slowUpload{w: w, response: make(chan *team.Response, 1)}
	req, err := by.Build(t.Context(), team.Request{Method: "PUT", Path: "/v1/rooms/ops/blobs/" + name, Edit: func(*http.Request) {}})
	if err != nil {
		t.Fatal(err)
	}
	nonce, err := sig.NewNonce(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if err := sig.SignStream(req, sig.DigestOf(data), by.Signer, time.Now(), nonce); err != nil {
		t.Fatal(err)
	}
	req.Body, req.GetBody, req.ContentLength = r, nil, int64(len(data))
	go func() {
		resp, err := by.HTTP.Do(req)
		if err != nil {
			_ = r.CloseWithError(err)
			s.response <- nil
			return
		}
		body, _ := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		_ = r.CloseWithError(errors.New("answered"))
		s.response <- &team.Response{Status: resp.StatusCode, Header: resp.Header, Body: body}
	}()
	return s
}

// writeFirstPart writes the first part of the body and waits until it is stored.
func (b *blobWorld) writeFirstPart(t testing.TB, s slowUpload, part []byte) {
	t.Helper()
	before, _ := b.countChunks(t, "ops")
	if _, err := s.w.Write(part); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 10*time.Second, "the first part to be stored", func() error {
		if chunks, markers := b.countChunks(t, "ops"); chunks < before+len(part)/files.ChunkSize || markers == 0 {
			return fmt.Errorf("%d chunks, %d markers", chunks, markers)
		}
		return nil
	})
}

// A user who loses the right to write during an upload must get an error for the rest,
// and no file may appear. This must be certain when the change of the right returns.
func (b *blobWorld) testRevokeAbortsUpload(t *testing.T) {
	b.deleteAllFiles(t)
	data := randomBytes(t, 8*files.ChunkSize)
	revoked, demoted := b.AddUser("revoked"), b.AddUser("demoted")
	for _, c := range []struct {
		who    *team.Person
		take   func() (change.Result, error)
		status int
	}{
		{revoked, func() (change.Result, error) { return b.Store.RevokeUser(t.Context(), revoked.Key()) }, http.StatusUnauthorized},
		{demoted, func() (change.Result, error) { return b.Store.SetMember(t.Context(), "ops", demoted.Key(), bus.Reader) }, http.StatusForbidden},
	} {
		b.Join("ops", c.who, bus.Writer)
		up := b.startSlowUpload(t, b.API(1, c.who), c.who.Name, data)
		b.writeFirstPart(t, up, data[:4*files.ChunkSize])
		if _, err := c.take(); err != nil {
			t.Fatal(err)
		}
		_, _ = up.w.Write(data[4*files.ChunkSize:])
		_ = up.w.Close()
		if resp := <-up.response; resp == nil || resp.Status != c.status {
			t.Errorf("%s: %v, want %d", c.who.Name, resp, c.status)
		}
	}
	list, err := b.SDK(t, b.reader).Blobs(t.Context(), "ops")
	if err != nil || len(list.Blobs) > 0 {
		t.Errorf("stored all the same: %+v %v", list, err)
	}
	b.waitForNoChunks(t)
}

// A member who is removed during a download must not get the rest of the file.
func (b *blobWorld) testRemovalAbortsDownload(t *testing.T) {
	b.deleteAllFiles(t)
	data := randomBytes(t, 12<<20)
	b.putFile(t, b.writer, "large", data)
	gone := b.AddUser("gone")
	b.Join("ops", gone, bus.Reader)
	req, err := b.API(1, gone).Build(t.Context(), team.Request{Method: "GET", Path: "/v1/rooms/ops/blobs/large"})
	if err != nil {
		t.Fatal(err)
	}
	resp, err := b.HTTP.Do(req)
	if err != nil || resp.StatusCode != 200 {
		t.Fatalf("%v %v", resp, err)
	}
	defer func() { _ = resp.Body.Close() }()
	if _, err := io.CopyN(io.Discard, resp.Body, 1<<20); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Store.RemoveMember(t.Context(), "ops", gone.Key()); err != nil {
		t.Fatal(err)
	}
	rest, err := io.Copy(io.Discard, resp.Body)
	t.Logf("%d KiB after the first MiB were on their way already", rest>>10)
	if !errors.Is(err, io.ErrUnexpectedEOF) || rest >= 11<<20 {
		t.Errorf("%d bytes more, %v", rest, err)
	}
}

// The file commands must report their results to people and to programs, and never
// leave an incomplete file.
func (b *blobWorld) testFileCommands(t *testing.T) {
	b.deleteAllFiles(t)
	dir := t.TempDir()
	file, out := filepath.Join(dir, "run book.txt"), filepath.Join(dir, "out")
	data := randomBytes(t, 300_000)
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	as := func(p *team.Person) map[string]string { return map[string]string{"UNIBUS_IDENTITY": p.SeedFile(t)} }
	run := func(p *team.Person, code int, args ...string) cluster.Result {
		t.Helper()
		r := b.CLIEnvironment(as(p), nil, args...)
		if r.Code != code {
			t.Errorf("unibusctl %v: %+v, want %d", args, r, code)
		}
		return r
	}
	var stored bus.BlobChange
	if err := json.Unmarshal([]byte(run(b.writer, 0, "room", "put", "ops", file, "--json").Stdout), &stored); err != nil ||
		stored.Blob.SHA256 != sha256Hex(data) || stored.Blob.Name != "run book.txt" {
		t.Errorf("put: %+v %v", stored, err)
	}
	if r := run(b.writer, 0, "room", "put", "ops", file); !strings.Contains(r.Stdout, "already there") || r.Stderr != "" {
		t.Errorf("put again: %+v", r)
	}
	other := filepath.Join(dir, "other")
	if err := os.WriteFile(other, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := run(b.writer, 1, "room", "put", "ops", other, "--name", "run book.txt"); !strings.Contains(r.Stderr, "--replace") {
		t.Errorf("put another: %+v", r)
	}
	run(b.reader, 1, "room", "put", "ops", other)
	run(b.nonMember, 1, "room", "files", "ops")
	run(b.writer, 1, "room", "put", "ops", dir)
	run(b.writer, 2, "room", "put", "ops", file, "--direct")
	if r := run(b.reader, 0, "room", "files", "ops"); !strings.Contains(r.Stdout, "run book.txt") ||
		!strings.Contains(r.Stdout, "293.0 KiB") {
		t.Errorf("files: %+v", r)
	}
	run(b.reader, 0, "room", "get", "ops", "run book.txt", out)
	if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, data) {
		t.Errorf("get: %d bytes %v", len(got), err)
	}
	run(b.reader, 1, "room", "get", "ops", "run book.txt", out)
	run(b.reader, 0, "room", "get", "ops", "run book.txt", out, "--force")
	if r := run(b.reader, 0, "room", "get", "ops", "run book.txt", "-"); r.Stdout != string(data) {
		t.Errorf("to stdout: %d bytes, %s", len(r.Stdout), r.Stderr)
	}
	run(b.reader, 1, "room", "get", "ops", "nothing", filepath.Join(dir, "nothing"))
	run(b.writer, 2, "room", "rm", "ops", "run book.txt")
	run(b.writer, 0, "room", "rm", "ops", "run book.txt", "--yes")
	if r := run(b.writer, 0, "room", "rm", "ops", "run book.txt", "--yes", "--json"); !strings.Contains(r.Stdout, `"already": true`) {
		t.Errorf("rm again: %+v", r)
	}
	// Several files at once keep their own names, and are stored all or not at all.
	// Input from a pipe needs --name.
	run(b.writer, 0, "room", "put", "ops", file, other)
	run(b.writer, 1, "room", "put", "ops", other, filepath.Join(dir, "nothing"))
	run(b.writer, 1, "room", "put", "ops", other, other)
	run(b.writer, 2, "room", "put", "ops", other, file, "--name", "x")
	run(b.writer, 2, "room", "put", "ops", "-")
	if r := b.CLIEnvironment(as(b.writer), strings.NewReader("piped"), "room", "put", "ops", "-", "--name", "from stdin"); r.Code != 0 {
		t.Errorf("what is piped: %+v", r)
	}
	for name, want := range map[string]string{"run book.txt": string(data), "other": "x", "from stdin": "piped"} {
		if r := run(b.reader, 0, "room", "get", "ops", name, "-"); r.Stdout != want {
			t.Errorf("%s holds %d bytes, want %d", name, len(r.Stdout), len(want))
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 3 {
		t.Errorf("left in the directory: %v %v", left, err)
	}
}

// The servers must not be able to read the files of an encrypted room. The reader must
// notice a file that the servers have changed.
func (b *blobWorld) testEncryptedFiles(t *testing.T) {
	dir := t.TempDir()
	identity := map[*team.Person]string{b.owner: b.owner.SeedFile(t), b.reader: b.reader.SeedFile(t)}
	run := func(p *team.Person, code int, args ...string) cluster.Result {
		t.Helper()
		r := b.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": identity[p]}, nil, args...)
		if r.Code != code {
			t.Fatalf("unibusctl %v as %s: %+v, want %d", args, p.Name, r, code)
		}
		return r
	}
	canary := []byte("the canary sings at midnight")
	data := bytes.Repeat(canary, 10_000)
	file, out := filepath.Join(dir, "plan"), filepath.Join(dir, "out")
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	run(b.reader, 0, "user", "verify", "olga") // publishes an encryption key
	run(b.owner, 0, "room", "create", "vault", "--encrypted")
	run(b.owner, 0, "room", "rekey", "vault")
	run(b.owner, 0, "room", "add", "vault", "rita", "--role", "reader")
	run(b.reader, 0, "room", "accept", "vault")
	run(b.owner, 0, "room", "rekey", "vault") // the client of an owner who is online does this by itself
	run(b.owner, 0, "room", "put", "vault", file)
	run(b.reader, 0, "room", "get", "vault", "plan", out)
	if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, data) {
		t.Errorf("%d bytes came back, %v", len(got), err)
	}
	raw := b.upload(t, 1, b.reader, "GET", "/v1/rooms/vault/blobs/plan", nil, nil)
	if raw.Status != 200 || len(raw.Body) <= len(data) || bytes.Contains(raw.Body, canary[:12]) {
		t.Errorf("stored: %d, %d bytes of %d", raw.Status, len(raw.Body), len(data))
	}
	for name, c := range map[string]func() error{
		"put": func() error {
			_, err := b.SDK(t, b.owner).PutBlob(t.Context(), "vault", "x", bytes.NewReader(data), sdk.BlobOptions{})
			return err
		},
		"get": func() error {
			_, err := b.SDK(t, b.reader).GetBlob(t.Context(), "vault", "plan", io.Discard, sdk.BlobOptions{})
			return err
		},
	} {
		if err := c(); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s without keys: %v", name, err)
		}
	}
	changed := bytes.Clone(raw.Body)
	changed[len(changed)/2] ^= 1
	for name, served := range map[string][]byte{"a byte": changed, "cut off": raw.Body[:len(raw.Body)-100], "plain": data} {
		up, err := b.fileStore(t, time.Now).Begin(t.Context(), "vault",
			bus.BlobInfo{Name: "plan", Size: int64(len(served)), SHA256: sha256Hex(served), CreatedBy: b.owner.Key().NKey()})
		if err != nil {
			t.Fatal(err)
		}
		for rest := served; len(rest) > 0; {
			buf := new([files.ChunkSize]byte)
			n := copy(buf[:], rest)
			if err := up.Write(buf, n); err != nil {
				t.Fatal(err)
			}
			rest = rest[n:]
		}
		if _, err := up.Commit(t.Context(), change.Caller{}, false); err != nil {
			t.Fatal(err)
		}
		if r := run(b.reader, 1, "room", "get", "vault", "plan", out, "--force"); !strings.Contains(r.Stderr, "WARNING") {
			t.Errorf("%s: %+v", name, r)
		}
	}
	if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, data) {
		t.Errorf("what was there before is now %d bytes, %v", len(got), err)
	}
}

// fileStore returns a file store that runs inside the test, with its own clock.
func (b *blobWorld) fileStore(t testing.TB, now func() time.Time) *files.Store {
	t.Helper()
	return files.Open(files.Config{Conn: b.serviceConn, View: b.View, Limits: b.limits, Log: slog.New(slog.DiscardHandler), Now: now})
}

// A membership service that dies during an upload leaves chunks behind. They must be
// removed when no upload can need them any more. The chunks of existing files must
// stay.
func (b *blobWorld) testOrphanedChunksAreRemoved(t *testing.T) {
	b.deleteAllFiles(t)
	data := randomBytes(t, 8*files.ChunkSize)
	kept := b.putFile(t, b.writer, "kept", data)
	no := change.Caller{Check: func(access.State) error { return bus.E(bus.Forbidden, "no") }}
	_, _, err := b.fileStore(t, time.Now).Delete(t.Context(), "ops", "kept", no)
	before, markers := b.countChunks(t, "ops")
	if bus.CodeOf(err) != bus.Forbidden || markers != 0 {
		t.Errorf("a deletion without the right: %v, and %d markers are left", err, markers)
	}
	up := b.startSlowUpload(t, b.API(2, b.writer), "cut", data)
	b.writeFirstPart(t, up, data[:4*files.ChunkSize])
	b.Kill(2, cluster.Membership)
	_ = up.w.Close()
	<-up.response
	b.StartNode(2)

	// A marker can also remain after the commit of its file.
	found, err := b.fileStore(t, time.Now).Find(t.Context(), "ops", "kept")
	if err != nil {
		t.Fatal(err)
	}
	for n := range 1100 { // more than the servers return at once
		if err := b.serviceConn.Publish(fmt.Sprintf("$O.UNIBUS_blobs.U.many.%d", n), nil); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.serviceConn.Publish("$O.UNIBUS_blobs.U.ops."+found.ID, nil); err != nil {
		t.Fatal(err)
	}
	if err := b.serviceConn.Flush(); err != nil {
		t.Fatal(err)
	}
	later := func() time.Time { return time.Now().Add(20 * time.Minute) }
	if n, err := b.fileStore(t, time.Now).Reconcile(t.Context()); n != 0 || err != nil {
		t.Errorf("at once %d are removed, %v: whose upload was that?", n, err)
	}
	if err := b.fileStore(t, time.Now).PurgeRoom(t.Context(), "many"); err != nil {
		t.Fatal(err)
	}
	if chunks, _ := b.countChunks(t, "ops"); chunks < before+3 {
		t.Errorf("%d chunks, of %d before: what should be left is not", chunks, before)
	}

	// An upload that pauses for longer than its marker is valid must not be committed.
	clock := time.Now
	sleeper := b.fileStore(t, func() time.Time { return clock() })
	sleeping, err := sleeper.Begin(t.Context(), "ops",
		bus.BlobInfo{Name: "sleeper", Size: 1, SHA256: sha256Hex([]byte{0}), CreatedBy: b.writer.Key().NKey()})
	if err != nil {
		t.Fatal(err)
	}
	if err := sleeping.Write(sleeper.Buffer(), 1); err != nil {
		t.Fatal(err)
	}
	if n, err := b.fileStore(t, later).Reconcile(t.Context()); n != 2 || err != nil {
		t.Errorf("later %d are removed, %v, want 2", n, err)
	}
	clock = later
	if _, err := sleeping.Commit(t.Context(), change.Caller{}, true); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("an upload that slept: %v", err)
	}
	if chunks, markers := b.countChunks(t, "ops"); chunks != before || markers != 0 {
		t.Errorf("%d chunks and %d markers are left, want %d and none", chunks, markers, before)
	}
	var out bytes.Buffer
	if _, err := b.SDK(t, b.reader).GetBlob(t.Context(), "ops", "kept", &out, sdk.BlobOptions{}); err != nil ||
		sha256Hex(out.Bytes()) != kept.Blob.SHA256 {
		t.Errorf("what was kept: %v", err)
	}
	b.WaitHealthy(time.Minute, 2)
}

// When a node dies, its transfers must continue on another node: a download where it
// stopped, an upload from the beginning. Without a quorum the store must return
// Unavailable, never NotFound.
func (b *blobWorld) testTransfersSurviveNodeKill(t *testing.T) {
	b.deleteAllFiles(t)
	size := int64(16 << 20)
	if cluster.Full {
		size = 256 << 20
	}
	data := randomBytes(t, size)
	b.putFile(t, b.writer, "large", data)
	b.API(1, b.reader).Want(t, 200, "GET", "/v1/rooms/ops/blobs", nil)
	c := b.SDK(t, b.reader) // asks node 1 first
	var kill sync.Once
	var out bytes.Buffer
	began := time.Now()
	back := false
	last := int64(0)
	info, err := c.GetBlob(t.Context(), "ops", "large", &out, sdk.BlobOptions{Progress: func(done, total int64) {
		back = back || done < last
		last = done
		if done > total/4 {
			kill.Do(func() { b.Kill(1) })
		}
	}})
	if err != nil || !bytes.Equal(out.Bytes(), data) || info.SHA256 != sha256Hex(data) || back {
		t.Errorf("download over a killed node: %d bytes of %d, begun again: %v, %v", out.Len(), size, back, err)
	}
	t.Logf("download over a killed node: %s", time.Since(began).Round(time.Millisecond))
	b.StartNode(1)
	b.WaitHealthy(time.Minute, 1, 2, 3)

	kill = sync.Once{}
	began = time.Now()
	w := b.SDK(t, b.writer)
	done, err := w.PutBlob(t.Context(), "ops", "again", bytes.NewReader(data[:size/4]), sdk.BlobOptions{Progress: func(done, total int64) {
		if done > total/2 {
			kill.Do(func() { b.Kill(1) })
		}
	}})
	if err != nil || done.Blob.SHA256 != sha256Hex(data[:size/4]) {
		t.Errorf("upload over a killed node: %+v %v", done, err)
	}
	t.Logf("upload over a killed node: %s", time.Since(began).Round(time.Millisecond))

	local := b.fileStore(t, time.Now)
	b.Kill(2)
	if _, err := local.List(t.Context(), "ops"); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("list without a quorum: %v", err)
	}
	if _, err := local.Find(t.Context(), "ops", "nothing"); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("find without a quorum: %v", err)
	}
}
