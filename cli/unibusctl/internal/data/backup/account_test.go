package backup

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"

	"unibus.internal/bus"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

func FuzzReadBatch(f *testing.F) {
	f.Add(encodeEntries(sampleEntries()))
	f.Add(bytes.Repeat([]byte{0xff}, 60))
	f.Fuzz(func(t *testing.T, plain []byte) {
		size := 0
		err := readBatch(s2.Encode(nil, plain), func(e snapshot.Message) error {
			size += len(e.Subject) + len(e.Header) + len(e.Data)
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
		Stream: "ORDERS", Messages: 2, FirstSeq: 4, LastSeq: 9,
		SHA256: sum.digest(), Config: json.RawMessage(`{"name":"ORDERS"}`),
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

func TestRestoreNeedsTheConsumerLimitOfItsStreams(t *testing.T) {
	for newName, want := range map[string]int64{"": 1000, "COPY": 0} {
		report := &StreamReport{Action: ActionWrite, As: newName, saved: &savedStream{settings: jsapi.StreamConfig{MaxConsumers: 1000}}}
		if got := requiredLimits([]*StreamReport{report}, jsapi.AccountInfo{}).Consumers; got != want {
			t.Errorf("restored as %q, the stream needs a limit of %d, want %d", newName, got, want)
		}
	}
}

func TestRestoreDropsAMaxConsumersThatNoAccountAllows(t *testing.T) {
	for _, tt := range []struct {
		setting   int
		wantLimit int64
		isDropped bool
	}{{applimit.MaxCount, applimit.MaxCount, false}, {applimit.MaxCount + 1, 0, true}} {
		report := &StreamReport{Action: ActionWrite, saved: &savedStream{settings: jsapi.StreamConfig{MaxConsumers: tt.setting}}}
		if got := requiredLimits([]*StreamReport{report}, jsapi.AccountInfo{}).Consumers; got != tt.wantLimit {
			t.Errorf("max_consumers %d needs a limit of %d, want %d", tt.setting, got, tt.wantLimit)
		}

		j := &streamJob{StreamReport: report, restorer: &accountRestorer{}}
		j.resetWriter()
		if (j.writer.Changes["max_consumers"] == -1) != tt.isDropped || (len(j.writer.Notes) == 1) != tt.isDropped {
			t.Errorf("max_consumers %d: the changes are %v, and the notes %q", tt.setting, j.writer.Changes, j.writer.Notes)
		}
	}
}

func TestLimitsThatARestoreNeeds(t *testing.T) {
	report := func(action string, bytes, maxBytes int64, replicas, consumers int) *StreamReport {
		return &StreamReport{
			Action: action, Bytes: bytes, Replicas: replicas, Consumers: consumers,
			saved: &savedStream{settings: jsapi.StreamConfig{Removal: jsapi.Removal{MaxBytes: maxBytes}}},
		}
	}
	stored := report(ActionWrite, 2<<20, -1, 3, 4)
	reserved := report(ActionWrite, 0, 7<<20, 1, 0)
	streams := []*StreamReport{stored, reserved, report(ActionSame, 1<<30, -1, 3, 99)}
	for want, usage := range map[string]jsapi.AccountInfo{
		"":                               {Limits: jsapi.AccountLimits{Disk: 7 << 20, Streams: 2, Consumers: 4}},
		"disk=7MB streams=2 consumers=4": {Limits: jsapi.AccountLimits{Disk: 7<<20 - 1, Streams: 1, Consumers: 3}},
		"disk=9MB streams=3":             {Disk: 2<<20 + 1, Streams: 1, Limits: jsapi.AccountLimits{Disk: 7 << 20, Streams: 2, Consumers: -1}},
	} {
		needs := requiredLimits(streams, usage)
		if got := strings.Join(applimit.Lacking(usage.Limits, needs, needs), " "); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	declared := map[string]sys.AppAccounts{"n1": {"shop": {}}, "n2": {}}
	if err := checkDeclared("shop", declared, streams); !strings.Contains(fmt.Sprint(err), "n2 does not declare. These streams need the account limits disk=7MB") {
		t.Errorf("an account that one server lacks: %v", err)
	}
	if got := adviseHeadroom(streams, jsapi.AccountInfo{}); !strings.Contains(got, "disk=17MB leaves the headroom") {
		t.Errorf("6 MB stored and 7 MB reserved: %q", got)
	}
	if got := adviseHeadroom(streams, jsapi.AccountInfo{Limits: jsapi.AccountLimits{Disk: 17 << 20}}) + adviseHeadroom(streams[:1], jsapi.AccountInfo{}); got != "" {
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
	user := record.User{V: record.UserVersion, Key: key, Handle: "bot", Role: bus.Member, Status: bus.Active, CreatedAt: now}
	value, err := json.Marshal(user.WithLoginTokens([]record.LoginToken{{ID: "00000000000000a1", CreatedBy: key.NKey()}}))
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
		var written record.User
		err = chosen(func(r stream.Record) error { return json.Unmarshal(r.Value, &written) })
		if err != nil || written.LoginTokens()[0].Ended != want {
			t.Errorf("revive %v: %+v: %v", revive, written.LoginTokens(), err)
		}
	}
}

func sampleEntries() []snapshot.Message {
	return []snapshot.Message{
		{Subject: "orders.new", Nanos: 1, Seq: 4, Header: []byte("NATS/1.0\r\nA: b\r\n\r\n"), Data: []byte("one")},
		{Subject: "orders.\xff", Nanos: 2, Seq: 7, Header: []byte{}, Data: []byte{}},
	}
}

func encodeEntries(entries []snapshot.Message) (b []byte) {
	for _, e := range entries {
		b = e.AppendTo(b)
	}
	return b
}
