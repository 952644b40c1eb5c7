package backup

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"

	"unibus.internal/bus"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/jsapi"
)

func sampleEntries() []entry {
	return []entry{
		{name: "orders.new", nanos: 1, seq: 4, header: []byte("NATS/1.0\r\nA: b\r\n\r\n"), data: []byte("one")},
		{name: "orders.\xff", nanos: 2, seq: 7, header: []byte{}, data: []byte{}},
	}
}

func encodeEntries(entries []entry) (b []byte) {
	for _, e := range entries {
		b = e.appendTo(b)
	}
	return b
}

func compress(t *testing.T, plain []byte) *bytes.Buffer {
	var out bytes.Buffer
	w := s2.NewWriter(&out)
	if _, err := w.Write(plain); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &out
}

// A snapshot that is cut short is refused, wherever the cut is.
func TestSnapshotMustBeWhole(t *testing.T) {
	entries := slices.Concat([]entry{{name: "state.json", data: []byte("{}")}}, sampleEntries(), []entry{{}})
	whole := append([]byte(archiveMagic), encodeEntries(entries)...)
	var got []entry
	err := readArchive(compress(t, whole), func(e entry) error {
		got = append(got, e)
		return nil
	})
	if err != nil || !reflect.DeepEqual(got, sampleEntries()) {
		t.Fatalf("%+v: %v", got, err)
	}
	for size := range whole {
		if readArchive(compress(t, whole[:size]), func(entry) error { return nil }) == nil {
			t.Errorf("%d of %d bytes pass for a snapshot", size, len(whole))
		}
	}
}

func FuzzReadBatch(f *testing.F) {
	f.Add(encodeEntries(sampleEntries()))
	f.Add(bytes.Repeat([]byte{0xff}, 60))
	f.Fuzz(func(t *testing.T, plain []byte) {
		size := 0
		err := readBatch(s2.Encode(nil, plain), func(e entry) error {
			size += len(e.name) + len(e.header) + len(e.data)
			return nil
		})
		if err == nil && size > len(plain) {
			t.Errorf("%d bytes have become %d", len(plain), size)
		}
	})
}

// accountRecords returns a failed attempt, a copy of the stream ORDERS, and an omission.
func accountRecords(t *testing.T, edit func(*savedStream)) []stream.Record {
	sum := newTally()
	for _, e := range sampleEntries() {
		if err := sum.add(e); err != nil {
			t.Fatal(err)
		}
	}
	saved := &savedStream{
		StreamContents: StreamContents{Stream: "ORDERS", Extent: stream.Extent{Messages: 2, FirstSeq: 4, LastSeq: 9}},
		SHA256:         sum.digest(), Config: json.RawMessage(`{"name":"ORDERS"}`),
	}
	edit(saved)
	description, err := json.Marshal(saved)
	if err != nil {
		t.Fatal(err)
	}
	return []stream.Record{
		{Key: keyMessages, Revision: 1, Value: s2.Encode(nil, encodeEntries(sampleEntries()[:1]))},
		{Key: keyMessages, Revision: 2, Value: s2.Encode(nil, encodeEntries(sampleEntries()))},
		{Key: keyStream, Revision: 2, Value: description},
		{Key: keyOmitted, Revision: 2, Value: []byte(`{"stream":"LOST","why":"down","failed":true}`)},
	}
}

func readAccountPart(t *testing.T, name string, records []stream.Record) (*decodedBackup, error) {
	part := snapshotSources(&rescue.Snapshot{Parts: []rescue.Part{{Name: name, Records: records}}})
	var lines bytes.Buffer
	if _, err := writeLines(&lines, snapshotInfo{time.Now(), stream.Level9}, part); err != nil {
		t.Fatal(err)
	}
	return readLines(&lines)
}

func TestAccountPartIsChecked(t *testing.T) {
	good := accountRecords(t, func(*savedStream) {})
	in, err := readAccountPart(t, "account:shop", good)
	if err != nil {
		t.Fatal(err)
	}
	if shop := in.accounts[0]; len(shop.saved) != 1 || shop.saved[0].attempt != 2 || len(shop.Omitted) != 1 {
		t.Errorf("%+v", shop)
	}
	if err := (Summary{Accounts: in.accounts}).IncompleteError(); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("a backup that lacks a stream: %v", err)
	}
	if _, err := readAccountPart(t, "account:SYS", good); err == nil {
		t.Error("the part account:SYS is accepted")
	}
	wildcard := func(s *savedStream) {
		s.Stream = "*"
		s.Config = json.RawMessage(`{"name":"*"}`)
	}
	for name, records := range map[string][]stream.Record{
		"messages missing":   slices.Delete(slices.Clone(good), 1, 2),
		"messages twice":     slices.Insert(slices.Clone(good), 1, good[1]),
		"messages after end": append(slices.Clone(good), good[1]),
		"other messages":     accountRecords(t, func(s *savedStream) { s.SHA256 = strings.Repeat("0", 64) }),
		"behind the end":     accountRecords(t, func(s *savedStream) { s.LastSeq = 6 }),
		"another name":       accountRecords(t, func(s *savedStream) { s.Stream = "OTHER" }),
		"a wildcard":         accountRecords(t, wildcard),
	} {
		if _, err := readAccountPart(t, "account:shop", records); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// A sourced message loses the identity of its origin only if the origin is the stream that the backup has.
func TestSourceIdentity(t *testing.T) {
	report := func(account bus.AppAccount, name, action string) *StreamReport {
		return &StreamReport{Account: account, StreamContents: StreamContents{Stream: name, Extent: stream.Extent{LastSeq: 9}}, Action: action}
	}
	reports := []*StreamReport{
		report("shop", "NEW", ActionWrite), report("shop", "SAME", ActionSame), report("shop", "OTHER", ActionSkip), report("ci", "CI", ActionWrite),
	}
	w := &streamWriter{StreamReport: reports[0], restorer: &accountRestorer{backup: &Restorable{}, report: reports}}
	for position, wantIdentity := range map[string]string{"NEW 9": "", "SAME 1": "", "NEW 10": " id", "OTHER 1": " id", "CI 1": " id"} {
		const header = "NATS/1.0\r\nA: b\r\nNats-Stream-Source: %s > > a.b%s\r\nC: d\r\n\r\n"
		got := withoutSourceIdentity(entry{header: fmt.Appendf(nil, header, position, " id")}, w.isRestoredOrigin)
		if want := fmt.Sprintf(header, position, wantIdentity); string(got.header) != want {
			t.Errorf("%q, want %q", got.header, want)
		}
	}
}

// No consumer is ahead of an unacknowledged message or of its stream's copy, and the consumers of watchers are neither
// saved nor reported as missing.
func TestConsumerPositions(t *testing.T) {
	var list listing
	err := json.Unmarshal([]byte(`{"missing":["lost","watch2","silent"],"consumers":[
		{"name":"busy","config":{"durable_name":"busy"},"num_ack_pending":2,
			"delivered":{"consumer_seq":8,"stream_seq":8},"ack_floor":{"consumer_seq":5,"stream_seq":5}},
		{"name":"ahead","config":{"durable_name":"ahead","mem_storage":true},
			"delivered":{"consumer_seq":12,"stream_seq":12},"ack_floor":{"consumer_seq":12,"stream_seq":12}},
		{"name":"watch1","config":{"name":"watch1","mem_storage":true}},
		{"config":{"name":"watch2","mem_storage":true}},
		{"config":{"name":"lost","durable_name":"lost"}}]}`), &list)
	if err != nil {
		t.Fatal(err)
	}
	kept, unknown := selectConsumers(list, 10)
	var got []string
	for _, c := range kept {
		got = append(got, fmt.Sprint(c.Name, c.State))
	}
	if !slices.Equal(got, []string{"busy{{5 5} {5 5}}", "ahead{{12 10} {12 10}}"}) || !slices.Equal(unknown, []string{"lost", "silent"}) {
		t.Errorf("kept %q, unknown %q", got, unknown)
	}
}

func TestLimitsThatARestoreNeeds(t *testing.T) {
	report := func(action string, bytes, maxBytes int64, replicas, consumers int) *StreamReport {
		return &StreamReport{
			Action: action, StreamContents: StreamContents{Bytes: bytes, Replicas: replicas, Consumers: consumers},
			saved: &savedStream{settings: streamSettings{Removal: jsapi.Removal{MaxBytes: maxBytes}}},
		}
	}
	stored := report(ActionWrite, 2<<20, -1, 3, 4)
	reserved := report(ActionWrite, 0, 7<<20, 1, 0)
	streams := []*StreamReport{stored, reserved, report(ActionSame, 1<<30, -1, 3, 99)}
	for want, usage := range map[string]accountUsage{
		"":                               {Limits: accountLimits{7 << 20, 2, 4}},
		"disk=7MB streams=2 consumers=4": {Limits: accountLimits{7<<20 - 1, 1, 3}},
		"disk=9MB streams=3":             {Stored: 2<<20 + 1, Streams: 1, Limits: accountLimits{7 << 20, 2, -1}},
	} {
		if got := strings.Join(needsOf(streams, usage).beyond(usage.Limits), " "); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	declared := map[string]sys.AppAccounts{"n1": {"shop": {}}, "n2": {}}
	if err := checkDeclared("shop", declared, streams); !strings.Contains(fmt.Sprint(err), "n2 does not declare; they need disk=7MB") {
		t.Errorf("an account that one server lacks: %v", err)
	}
	if got := adviseHeadroom(streams, accountUsage{}); !strings.Contains(got, "disk=17MB leaves the headroom") {
		t.Errorf("6 MB stored and 7 MB reserved: %q", got)
	}
	if got := adviseHeadroom(streams, accountUsage{Limits: accountLimits{Disk: 17 << 20}}) + adviseHeadroom(streams[:1], accountUsage{}); got != "" {
		t.Errorf("with headroom, or without max_bytes: %q", got)
	}
}

// A repair from an earlier copy makes the operator choose, and then lets only the chosen tokens work.
func TestRepairAsksAboutTokens(t *testing.T) {
	key, err := bus.ParseUserKey("UDLVVGABQKYQVN6VJP7NHSLEA45A5YLS6PNKMIZFV4BBU2HXA5IRUVAL")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	user := bus.User{V: bus.UserVersion, Key: key, Handle: "bot", Role: bus.Member, Status: bus.Active, CreatedAt: now}
	value, err := json.Marshal(user.WithLoginTokens([]bus.LoginToken{{ID: "00000000000000a1", CreatedBy: key.NKey()}}))
	if err != nil {
		t.Fatal(err)
	}
	saved := func(each func(stream.Record) error) error {
		return each(stream.Record{Key: stream.Subject(stream.Users, key.Hex()), Revision: 1, Value: value})
	}
	if _, tokens, err := withChosenTokens(saved, nil, now); bus.CodeOf(err) != bus.Conflict || len(tokens) != 1 {
		t.Errorf("without a choice: %v, %v", tokens, err)
	}
	for revive, want := range map[bool]bus.TokenEnd{true: "", false: bus.TokenRestored} {
		chosen, _, err := withChosenTokens(saved, &rescue.TokenChoice{All: revive}, now)
		if err != nil {
			t.Fatal(err)
		}
		var written bus.User
		err = chosen(func(r stream.Record) error { return json.Unmarshal(r.Value, &written) })
		if err != nil || written.LoginTokens()[0].Ended != want {
			t.Errorf("revive %v: %+v: %v", revive, written.LoginTokens(), err)
		}
	}
}
