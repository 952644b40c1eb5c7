package rooms

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"
	"golang.org/x/sys/unix"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
)

// canarySet is a set of secrets. It finds all of them in one pass over any bytes.
type canarySet struct {
	prefixes [1 << 16]bool // the first two bytes of each encoded secret
	byPrefix map[[8]byte][]encodedSecret
}

type encodedSecret struct {
	label string
	bytes []byte
}

func (c *canarySet) add(what string, secret []byte) {
	spelt := [][]byte{secret, []byte(hex.EncodeToString(secret)), []byte(strings.ToUpper(hex.EncodeToString(secret)))}
	// A secret has three forms in base64, because base64 encodes groups of three
	// bytes. The characters at both ends also depend on the bytes beside the secret,
	// so they are left out.
	for shift := range 3 {
		for _, encoding := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
			whole := encoding.EncodeToString(append(make([]byte, shift), secret...))
			spelt = append(spelt, []byte(whole[(8*shift+5)/6:8*(shift+len(secret))/6]))
		}
	}
	if c.byPrefix == nil {
		c.byPrefix = map[[8]byte][]encodedSecret{}
	}
	for _, b := range spelt {
		c.prefixes[binary.BigEndian.Uint16(b)] = true
		c.byPrefix[[8]byte(b)] = append(c.byPrefix[[8]byte(b)], encodedSecret{what, b})
	}
}

// findIn returns the names of the secrets that data contains.
func (c *canarySet) findIn(data []byte) (found []string) {
	for i := 0; i+8 <= len(data); i++ {
		if !c.prefixes[binary.BigEndian.Uint16(data[i:])] {
			continue
		}
		for _, s := range c.byPrefix[[8]byte(data[i:])] {
			if bytes.HasPrefix(data[i:], s.bytes) && !slices.Contains(found, s.label) {
				found = append(found, s.label)
			}
		}
	}
	return found
}

// TestCanarySearchFindsEncodedSecrets checks that the search also finds a secret
// in hex and base64, at any position. Otherwise the tests that use the search would
// prove nothing.
func TestCanarySearchFindsEncodedSecrets(t *testing.T) {
	t.Parallel()
	secret := []byte("it is \xfb\xff\xfe a secret")
	var c canarySet
	c.add("it", secret)
	for before := range 4 {
		beside := bytes.Join([][]byte{bytes.Repeat([]byte{'b'}, before), secret, []byte("beside")}, nil)
		for _, spelt := range []string{
			string(beside), hex.EncodeToString(beside), fmt.Sprintf("%X", beside),
			base64.StdEncoding.EncodeToString(beside), base64.RawURLEncoding.EncodeToString(beside),
		} {
			if got := c.findIn([]byte(spelt)); len(got) != 1 {
				t.Errorf("not found in %q", spelt)
			}
		}
	}
	if got := c.findIn(bytes.Replace(secret, []byte("is"), []byte("was"), 1)); got != nil {
		t.Errorf("found what is not there: %v", got)
	}
}

// packetCapture records the TCP traffic of some ports on the loopback interface.
type packetCapture struct {
	fd   int
	done sync.WaitGroup
	stop atomic.Bool

	mu    sync.Mutex
	ports map[uint16]bool
	flows map[flow][]byte
	size  int
}

// flow is one direction of a connection.
type flow struct{ from, to uint16 }

// maxCaptureBytes is the number of bytes that a capture keeps in memory.
const maxCaptureBytes = 512 << 20

// newCapture starts a capture. It needs CAP_NET_RAW.
func newCapture(t *testing.T, ports ...int) (*packetCapture, error) {
	t.Helper()
	lo, err := net.InterfaceByName("lo")
	if err != nil {
		return nil, err
	}
	// With ETH_P_IP the socket gets each packet once, on arrival. With ETH_P_ALL it
	// would get a second copy of each sent packet.
	ip := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_IP))
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, int(ip))
	if err != nil {
		return nil, err
	}
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: ip, Ifindex: lo.Index}),
	); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	c := &packetCapture{fd: fd, ports: map[uint16]bool{}, flows: map[flow][]byte{}}
	c.watch(ports...)
	c.done.Go(c.run)
	t.Cleanup(c.close)
	return c, nil
}

func (c *packetCapture) watch(ports ...int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range ports {
		c.ports[uint16(p)] = true
	}
}

func (c *packetCapture) run() {
	buf := make([]byte, 1<<17)
	for !c.stop.Load() {
		n, _, err := unix.Recvfrom(c.fd, buf, 0)
		if err == nil {
			c.handlePacket(buf[:n])
		}
	}
	_ = unix.Close(c.fd)
}

// close stops the capture. It may be called twice.
func (c *packetCapture) close() {
	c.stop.Store(true)
	c.done.Wait()
}

// handlePacket keeps the payload of a TCP packet over IPv4, if one of its ports is watched.
func (c *packetCapture) handlePacket(p []byte) {
	if len(p) < 40 || p[0]>>4 != 4 || p[9] != unix.IPPROTO_TCP {
		return
	}
	tcp := p[min(int(p[0]&15)*4, len(p)):]
	if len(tcp) < 20 {
		return
	}
	f := flow{binary.BigEndian.Uint16(tcp), binary.BigEndian.Uint16(tcp[2:])}
	payload := tcp[min(int(tcp[12]>>4)*4, len(tcp)):]
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ports[f.from] && !c.ports[f.to] {
		return
	}
	if c.size += len(payload); c.size <= maxCaptureBytes {
		c.flows[f] = append(c.flows[f], payload...)
	}
}

// forEachFlow calls the callback for each direction of every connection.
func (c *packetCapture) forEachFlow(look func(flow, []byte)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for f, data := range c.flows {
		look(f, data)
	}
}

// verifyCapturing sends data in plaintext and waits until the capture contains it.
func (c *packetCapture) verifyCapturing(t *testing.T, clear []byte) {
	t.Helper()
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // only read from
	port := l.Addr().(*net.TCPAddr).Port
	c.watch(port)
	cluster.WaitFor(t, 15*time.Second, "the capture to see what is sent in the clear", func() error {
		conn, err := net.Dial("tcp4", l.Addr().String())
		if err != nil {
			return err
		}
		defer conn.Close() //nolint:errcheck // what it has sent is looked for
		if _, err := conn.Write(clear); err != nil {
			return err
		}
		err = errors.New("it is not there")
		c.forEachFlow(func(f flow, data []byte) {
			if int(f.to) == port && bytes.Contains(data, clear) {
				err = nil
			}
		})
		return err
	})
}

// messageTap subscribes to all rooms with the key of membership. It gets each message as the
// servers have it, without TLS.
type messageTap struct {
	nc *nats.Conn

	mu       sync.Mutex
	received []byte
}

func newTap(t *testing.T, w *world) *messageTap {
	t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-tap",
		Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	x := &messageTap{nc: nc}
	_, err = nc.Subscribe("room.*.>", func(m *nats.Msg) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.received = fmt.Appendf(x.received, "\n%s %v\n%s", m.Subject, m.Header, m.Data)
	})
	if err == nil {
		err = nc.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	return x
}

// secret returns a text that occurs nowhere else.
func secret(what string) string { return what + " " + rand.Text() }

// leakMonitor holds the secrets of a test, and records messages and traffic from the
// start.
type leakMonitor struct {
	live, stored, file string // sent in encrypted rooms
	open, openFile     string // sent in a room without encryption
	tap                *messageTap
	capture            *packetCapture // nil if noWire is set
	captureErr         error
	cliOutput          []byte // output of unibusctl
}

func startLeakMonitor(t *testing.T, w *world) *leakMonitor {
	t.Helper()
	x := &leakMonitor{
		live: secret("said in a live room"), stored: secret("said in a durable room"), file: secret("a file of an encrypted room"),
		open: secret("said in an open room"), openFile: secret("a file of an open room"), tap: newTap(t, w),
	}
	var ports []int
	for _, p := range w.Ports {
		for _, of := range cluster.Services() {
			ports = append(ports, p.ForService(of)...)
		}
	}
	x.capture, x.captureErr = newCapture(t, ports...)
	return x
}

// testServersHoldNoPlaintext searches everything that the servers received, wrote, sent and backed up.
// It must not find a text of an encrypted room, a room key or a seed of a member. The
// same search must find the texts of an open room, or it would prove nothing.
func (w *encryptedWorld) testServersHoldNoPlaintext(t *testing.T) {
	w.AddRoom("open", w.alice.Person, bus.RoomOptions{Durable: true})
	cluster.WaitFor(t, 15*time.Second, "the tap to hear an open room", func() error {
		if _, err := w.alice.room(t, "open").Publish(t.Context(), "x", []byte(w.monitor.open)); err != nil {
			return err
		}
		w.monitor.tap.mu.Lock()
		defer w.monitor.tap.mu.Unlock()
		if !bytes.Contains(w.monitor.tap.received, []byte(w.monitor.open)) {
			return errors.New("not yet")
		}
		return nil
	})
	for room, file := range map[bus.RoomID]string{"ledger": w.monitor.file, "open": w.monitor.openFile} {
		if _, err := w.alice.api.PutBlob(t.Context(), room, "plan", strings.NewReader(strings.Repeat(file, 10_000)),
			sdk.BlobOptions{Keys: w.alice.keys}); err != nil {
			t.Fatal(err)
		}
	}

	var of canarySet
	secrets := w.secrets(t)
	for what, b := range secrets {
		of.add(what, b)
	}
	of.add("open", []byte(w.monitor.open))
	of.add("open file", []byte(w.monitor.openFile))
	found := map[string][]string{}
	bytesOf := map[string]int{}
	scan := func(kind, where string, data []byte) {
		bytesOf[kind] += len(data)
		for _, what := range of.findIn(data) {
			found[what] = append(found[what], kind)
			if _, hidden := secrets[what]; hidden {
				t.Errorf("%s is in %s", what, where)
			}
		}
	}
	w.scanDisks(t, scan)
	w.scanStreams(t, scan)
	w.scanBackup(t, scan)
	w.monitor.tap.mu.Lock()
	for _, room := range []string{"vault", "ledger"} {
		if !bytes.Contains(w.monitor.tap.received, []byte("\nroom."+room+".")) {
			t.Errorf("the tap has heard nothing of room %s", room)
		}
	}
	scan("the tap", "what servers hear", w.monitor.tap.received)
	w.monitor.tap.mu.Unlock()
	scan("unibusctl", "what unibusctl has said", w.monitor.cliOutput)
	t.Run("capture", func(t *testing.T) { w.scanTraffic(t, scan) })

	for what, want := range map[string][]string{
		"open":      {"a disk", "a stream", "the backup", "the tap"},
		"open file": {"a disk", "a stream", "the backup"},
	} {
		for _, kind := range want {
			if !slices.Contains(found[what], kind) {
				t.Errorf("%q was not found in %s, where it must be", what, kind)
			}
		}
		if slices.Contains(found[what], "the wire") { // TLS hides the messages of all rooms
			t.Errorf("%q went over the wire in the clear", what)
		}
	}
	t.Logf("%d secrets, looked for in bytes: %v", len(secrets), bytesOf)
}

// secrets returns the secrets that only members may have, by name.
func (w *encryptedWorld) secrets(t *testing.T) map[string][]byte {
	t.Helper()
	out := map[string][]byte{
		"the live text": []byte(w.monitor.live), "the stored text": []byte(w.monitor.stored),
		"the file": []byte(w.monitor.file),
	}
	private, _ := w.carol.SealKey(t, 1)
	for _, room := range []bus.RoomID{"vault", "ledger"} {
		rosters, envelopes := w.readStoredKeys(t, room)
		for epoch, r := range rosters {
			for _, e := range envelopes {
				if k, err := seal.OpenEnvelope(e, private, r, r); err == nil {
					out[fmt.Sprintf("the key of epoch %d of %s", epoch, room)] = k[:]
				}
			}
		}
	}
	if len(out) < 3+3 {
		t.Fatalf("only %d secrets are known", len(out))
	}
	for _, p := range []*keyedUser{w.alice, w.bob, w.carol, w.dave} {
		seed, err := p.Pair.Seed()
		if err != nil {
			t.Fatal(err)
		}
		_, _, raw, err := nkeys.DecodeSeed(seed)
		if err != nil {
			t.Fatal(err)
		}
		derived, err := p.Identity(t).Derive(binary.BigEndian.AppendUint64([]byte("unibus/v1/encryption-seed\x00"), 1))
		if err != nil {
			t.Fatal(err)
		}
		out["the seed of "+p.Name], out["the seed of "+p.Name+", spelt"], out["the encryption seed of "+p.Name] = raw, seed, derived[:]
	}
	return out
}

// scanDisks calls the callback for every file of all nodes: stored data, logs and configurations.
func (w *encryptedWorld) scanDisks(t *testing.T, scan func(kind, where string, data []byte)) {
	t.Helper()
	for _, i := range w.Nodes() {
		if err := filepath.WalkDir(w.NodeDir(i), func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return nil // files come and go under a running server
			}
			if data, err := os.ReadFile(path); err == nil {
				scan("a disk", path, data)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
}

// scanStreams calls the callback for every message in the streams of CTRL, and in those of BUS that hold rooms
// and files.
func (w *encryptedWorld) scanStreams(t *testing.T, scan func(kind, where string, data []byte)) {
	t.Helper()
	ctrl, err := jetstream.New(w.Ops())
	if err != nil {
		t.Fatal(err)
	}
	users, err := jetstream.New(w.monitor.tap.nc)
	if err != nil {
		t.Fatal(err)
	}
	var buckets []string
	names := ctrl.StreamNames(t.Context())
	for name := range names.Name() {
		buckets = append(buckets, name)
	}
	if names.Err() != nil || len(buckets) < 7 {
		t.Fatalf("the streams of CTRL: %v %v", buckets, names.Err())
	}
	read := func(js jetstream.JetStream, name string) {
		t.Helper()
		info, err := js.Stream(t.Context(), name)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if info.CachedInfo().State.Msgs == 0 {
			return
		}
		c, err := js.OrderedConsumer(t.Context(), name, jetstream.OrderedConsumerConfig{})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		all, err := c.Messages()
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		defer all.Stop()
		for {
			m, err := all.Next(jetstream.NextMaxWait(cluster.Patience))
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			scan("a stream", name+", "+m.Subject(), fmt.Appendf(nil, "%s %v\n%s", m.Subject(), m.Headers(), m.Data()))
			if md, err := m.Metadata(); err != nil || md.NumPending == 0 {
				return
			}
		}
	}
	for _, name := range buckets {
		read(ctrl, name)
	}
	for _, name := range []string{"ROOM_ledger", "ROOM_open", files.Stream} {
		read(users, name)
	}
}

// scanBackup creates a complete backup and searches it, encrypted and decrypted. It also
// decodes the base64 values of the records, because these can contain base64 again.
func (w *encryptedWorld) scanBackup(t *testing.T, scan func(kind, where string, data []byte)) {
	t.Helper()
	dir := t.TempDir()
	key, file := filepath.Join(dir, "backup.key"), filepath.Join(dir, "all.backup")
	for _, args := range [][]string{
		{"backup", "key", "--out", key},
		{"--direct", "backup", "create", "--out", file, "--recipients-file", key + ".pub"},
	} {
		if r := w.CLI(args...); r.Code != 0 {
			t.Fatalf("unibusctl %s: exit %d\n%s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
		}
	}
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	scan("the backup as it lies there", file, raw)
	text, err := os.ReadFile(key)
	if err != nil {
		t.Fatal(err)
	}
	identities, err := age.ParseIdentities(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	const tail = 1 + 86 + 1 // docs/design/backup-format.md
	_, body, _ := bytes.Cut(raw, []byte("\n"))
	_, body, _ = bytes.Cut(body, []byte("\n"))
	plain, err := age.Decrypt(bytes.NewReader(body[:len(body)-tail]), identities...)
	if err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewReader(plain)
	for {
		line, err := lines.ReadBytes('\n')
		scan("the backup", "the backup", line)
		var record map[string]any
		if json.Unmarshal(line, &record) == nil {
			for name, v := range record {
				if text, ok := v.(string); ok {
					if inner, err := base64.StdEncoding.DecodeString(text); err == nil {
						scan("the backup", "the backup, "+name, inner)
					}
				}
			}
		}
		if err != nil {
			if !errors.Is(err, io.EOF) {
				t.Fatal(err)
			}
			return
		}
	}
}

// scanTraffic searches all traffic on the loopback interface since the start of the
// cluster.
func (w *encryptedWorld) scanTraffic(t *testing.T, scan func(kind, where string, data []byte)) {
	c := w.monitor.capture
	if c == nil {
		t.Skipf("nothing was captured, which takes CAP_NET_RAW: %v", w.monitor.captureErr)
	}
	c.verifyCapturing(t, []byte(secret("in the clear")))
	c.close()
	greetings := 0
	c.forEachFlow(func(f flow, data []byte) {
		scan("the wire", fmt.Sprintf("what port %d sent to port %d", f.from, f.to), data)
		if bytes.HasPrefix(data, []byte(`INFO {"server_id"`)) { // sent before TLS begins
			greetings++
		}
	})
	if greetings < 10 || c.size > maxCaptureBytes {
		t.Errorf("%d connections of servers were captured from their beginning, %d bytes in all, of which %d are kept at most", greetings, c.size, maxCaptureBytes)
	}
}
