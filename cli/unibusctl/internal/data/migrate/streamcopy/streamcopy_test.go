package streamcopy

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/highwayhash"

	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

var (
	oldCreated  = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)
	copyCreated = oldCreated.AddDate(1, 0, 0)
)

// testStream has ten messages, and a consumer that has acknowledged three.
func testStream(t *testing.T, created time.Time, config string) *streamInfo {
	t.Helper()
	s := &streamInfo{Created: created, State: jsapi.StreamState{Messages: 10, Bytes: 500, FirstSeq: 1, LastSeq: 10}}
	configure(t, s, config)
	c := jsapi.ConsumerInfo{
		Name: "billing", Config: json.RawMessage(`{"durable_name":"billing"}`),
		Delivered: jsapi.SequencePair{Consumer: 3, Stream: 3},
	}
	c.AckFloor = c.Delivered
	s.consumers = []jsapi.ConsumerInfo{c}
	return s
}

func configure(t *testing.T, s *streamInfo, config string) {
	t.Helper()
	raw := []byte(`{"name":"ORDERS","retention":"limits"` + config + `}`)
	if err := json.Unmarshal(raw, &s.Config); err != nil {
		t.Fatal(err)
	}
}

func store(s *streamInfo) {
	s.State.Messages++
	s.State.LastSeq++
}

func consume(s *streamInfo) { s.consumers[0].Delivered = jsapi.SequencePair{Consumer: 4, Stream: 4} }

// A copy is kept only if nothing has changed, and replaced only if nothing is lost with it.
func TestDecide(t *testing.T) {
	const inert, active = true, false
	for _, c := range []struct {
		name    string
		isInert bool
		change  func(p *streamPair)
		want    string // of the rehearsal, and of the final run
	}{
		{"nothing there", inert, func(p *streamPair) { p.unibus = nil }, "copy copy"},
		{"rehearsed", inert, func(*streamPair) {}, "unchanged activate"},
		{"new message", inert, func(p *streamPair) { store(p.old) }, "copy copy"},
		{"deleted message", inert, func(p *streamPair) { p.old.State.Messages-- }, "copy copy"},
		{"delivery", inert, func(p *streamPair) { consume(p.old) }, "copy copy"},
		{"acknowledgement", inert, func(p *streamPair) { p.old.consumers[0].AckFloor.Stream++ }, "copy copy"},
		{"consumer made anew", inert, func(p *streamPair) { p.old.consumers[0].Created = oldCreated }, "copy copy"},
		{"consumer deleted", inert, func(p *streamPair) { p.old.consumers = nil }, "copy copy"},
		{"other settings", inert, func(p *streamPair) { configure(t, p.old, `,"description":"x"`) }, "copy copy"},
		{"upgraded server", inert, func(p *streamPair) { configure(t, p.old, `,"metadata":{"_nats.ver":"2.15.3"}`) }, "unchanged activate"},
		{"made anew", inert, func(p *streamPair) { p.old.Created = oldCreated.Add(time.Second) }, "copy copy"},
		{"not read back", inert, func(p *streamPair) { p.record = nil }, "copy copy"},
		{"only for a rehearsal", inert, func(p *streamPair) { p.record.CanBeFinal = false }, "unchanged copy"},
		{"copy has lost a message", inert, func(p *streamPair) { p.unibus.State.Messages-- }, "copy copy"},
		{"copy was written to", inert, func(p *streamPair) { store(p.unibus) }, "refused refused"},
		{"same cluster", inert, func(p *streamPair) { p.unibus = p.old }, "refused refused"},

		{"moved", active, func(*streamPair) {}, "unchanged unchanged"},
		{"moved and used", active, func(p *streamPair) { store(p.unibus) }, "unchanged unchanged"},
		{"old one used", active, func(p *streamPair) { store(p.old) }, "left copy"},
		{"both written to", active, func(p *streamPair) { store(p.old); store(p.unibus) }, "left refused"},
		{"consumed in unibus", active, func(p *streamPair) { store(p.old); consume(p.unibus) }, "left refused"},
		{"deleted from in unibus", active, func(p *streamPair) { store(p.old); p.unibus.State.Messages-- }, "left refused"},
		{"old one has lost its data", active, func(p *streamPair) { p.old.State = jsapi.StreamState{} }, "left refused"},
		{"another old account", active, func(p *streamPair) { p.old.Created = oldCreated.Add(time.Hour) }, "left refused"},
		{"a program's stream", active, func(p *streamPair) { p.record = nil }, "refused refused"},
		{"a program's empty stream", active, func(p *streamPair) { p.record, p.unibus.State = nil, jsapi.StreamState{} }, "left copy"},
	} {
		config := ""
		if c.isInert {
			config = `,"metadata":{"` + inactiveCopyKey + `":"10"}`
		}
		p := streamPair{old: testStream(t, oldCreated, ""), unibus: testStream(t, copyCreated, config)}
		p.record = &record{Old: p.old.fingerprint(), Copy: p.unibus.fingerprint(), CanBeFinal: true, IsActive: !c.isInert}
		c.change(&p)
		var got []string
		for _, isFinal := range []bool{false, true} {
			next, action, _ := p.decide(isFinal)
			got = append(got, map[step]string{stepNone: string(action), stepCopy: "copy", stepActivate: "activate"}[next])
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

// A ledger that is read again recognizes its copy, but not a later stream of the same name. A damaged ledger
// is not taken for an empty one.
func TestLedger(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ledger")
	here := testStream(t, copyCreated, "")
	l, err := OpenLedger(path)
	if err == nil {
		err = l.put("ORDERS", record{Copy: here.fingerprint()})
	}
	if err == nil {
		l, err = OpenLedger(path)
	}
	if err != nil {
		t.Fatal(err)
	}
	if r, ok := l.find(here); !ok || !r.Copy.equal(here.fingerprint()) {
		t.Errorf("it has %+v", r)
	}
	if _, ok := l.find(testStream(t, copyCreated.Add(5*time.Second), "")); ok {
		t.Error("it knows a later stream")
	}
	if err := os.WriteFile(path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenLedger(path); err == nil {
		t.Error("a damaged file opens")
	}
}

// blockRecord returns a record of the file 1.blk of the stream S.
func blockRecord(seq uint64, subject, header, data string) []byte {
	order := binary.LittleEndian
	head := order.AppendUint64(order.AppendUint64(nil, seq), 77)
	key := sha256.Sum256([]byte("S-1"))
	sum := highwayhash.Sum64(slices.Concat(head, []byte(subject+header+data)), key[:])
	body := append(order.AppendUint16(head, uint16(len(subject))), subject...)
	var flags uint32
	if header != "" {
		flags = hasHeaderBit
		body = order.AppendUint32(body, uint32(len(header)))
	}
	body = order.AppendUint64(append(body, header+data...), sum)
	return append(order.AppendUint32(nil, uint32(len(body)+4)|flags), body...)
}

func tarOf(name string, content []byte) *bytes.Buffer {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	_ = w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))})
	_, _ = w.Write(content)
	_ = w.Close()
	return &b
}

// Erased records and tombstones are not read as messages, and neither is a damaged record.
func TestReadBlocks(t *testing.T) {
	block := slices.Concat(
		blockRecord(1, "a", "", "one"), blockRecord(2|1<<63, "a", "", "xxx"), blockRecord(1|1<<62, "", "", ""), blockRecord(3, "b", "H", "three"))
	read := func(archive *bytes.Buffer) (got string, err error) {
		err = readBlocks(archive, "S", func(m snapshot.Message) error {
			got += fmt.Sprintf("%d %d %s %s %s;", m.Seq, m.Nanos, m.Subject, m.Header, m.Data)
			return nil
		})
		return got, err
	}
	if got, err := read(tarOf("msgs/1.blk", block)); err != nil || got != "1 77 a  one;3 77 b H three;" {
		t.Errorf("%q, %v", got, err)
	}
	for name, archive := range map[string]*bytes.Buffer{
		"a changed byte": tarOf("msgs/1.blk", bytes.Replace(block, []byte("three"), []byte("threw"), 1)),
		"a cut record":   tarOf("msgs/1.blk", block[:len(block)-3]),
		"a cut snapshot": bytes.NewBuffer(tarOf("msgs/1.blk", block).Bytes()[:512+len(blockRecord(1, "a", "", "one"))]),
		"an error":       tarOf("errors.txt", []byte("no block")),
	} {
		if got, err := read(archive); err == nil {
			t.Errorf("%s gives %q", name, got)
		}
	}
}

func FuzzReadBlocks(f *testing.F) {
	f.Add(blockRecord(3, "b", "H", "three"))
	f.Fuzz(func(_ *testing.T, block []byte) {
		_ = readBlocks(tarOf("msgs/1.blk", block), "S", func(snapshot.Message) error { return nil })
	})
}

func FuzzDecodeConsumerState(f *testing.F) {
	f.Add([]byte("\x16\x02\x01\x01\x04\x04\x01\x08\x01\x01\x00\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if s, ok := decodeConsumerState(data); ok && len(s.Pending)+len(s.Redelivered) > len(data) {
			t.Errorf("%q gives %+v", data, s)
		}
	})
}

// A snapshot must not keep an older server from removing messages.
func TestIsSnapshotHarmless(t *testing.T) {
	for config, want := range map[string]string{
		"":                          "true true true",
		`,"max_age":1`:              "false true true",
		`,"retention":"workqueue"`:  "false false true",
		`,"allow_rollup_hdrs":true`: "false false true",
	} {
		s := testStream(t, oldCreated, config).Config
		isHarmless := func(v string) bool { return parseVersion(v).isSnapshotHarmless(s) }
		if got := fmt.Sprint(isHarmless("2.9.10"), isHarmless("2.10.29"), isHarmless("2.15.3-RC.1")); got != want {
			t.Errorf("%s: %s", config, got)
		}
	}
}

func TestCopyDropsAMaxConsumersThatNoAccountAllows(t *testing.T) {
	for _, tt := range []struct {
		setting, wantSetting int
		wantLimit            int64
		wantNotes            int
	}{{applimit.MaxCount, applimit.MaxCount, applimit.MaxCount, 0}, {applimit.MaxCount + 1, -1, 1, 1}} {
		j := &job{run: &run{}}
		j.old = testStream(t, oldCreated, fmt.Sprintf(`,"max_consumers":%d`, tt.setting))
		if got := j.requiredConsumerLimit(); got != tt.wantLimit {
			t.Errorf("max_consumers %d needs a limit of %d, want %d", tt.setting, got, tt.wantLimit)
		}

		got := j.old.Config.With(j.chooseSettingChanges()).MaxConsumers
		if got != tt.wantSetting || len(j.result.Notes) != tt.wantNotes {
			t.Errorf("max_consumers %d becomes %d, want %d; the notes are %q", tt.setting, got, tt.wantSetting, j.result.Notes)
		}
	}
}
