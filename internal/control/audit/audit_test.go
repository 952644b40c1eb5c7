package audit

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

var update = flag.Bool("update", false, "rewrite the golden vectors")

// chainBuilder builds an audit as the writers would store it, message by message.
type chainBuilder struct {
	t      testing.TB
	signer nkeys.KeyPair
	public string
	heads  map[string]blockRef
	stored []stream.Message
	at     time.Time
}

func newChainBuilder(t testing.TB) *chainBuilder {
	t.Helper()
	m := &chainBuilder{t: t, heads: map[string]blockRef{}, at: time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)}
	m.signer, m.public = auditKey(t, 7)
	return m
}

func auditKey(t testing.TB, fill byte) (nkeys.KeyPair, string) {
	t.Helper()
	kp, err := nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, bytes.Repeat([]byte{fill}, 32))
	if err != nil {
		t.Fatal(err)
	}
	public, err := kp.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return kp, public
}

func (c *chainBuilder) append(b block[json.RawMessage], signer Signer) {
	c.t.Helper()
	head := c.heads[b.Instance]
	c.at = c.at.Add(time.Second)
	b.V, b.N, b.Prev, b.PrevSeq, b.At = 1, head.N+1, head.Hash, head.Seq, c.at
	data, err := encodeBlock(b, signer)
	if err != nil {
		c.t.Fatal(err)
	}
	seq := uint64(len(c.stored) + 1)
	c.stored = append(c.stored, stream.Message{Sequence: seq, Subject: subjectPrefix + b.Instance, Data: data})
	c.heads[b.Instance] = blockRef{b.N, seq, hashOf(data)}
}

// addBlock appends a block with one entry per action.
func (c *chainBuilder) addBlock(instance string, actions ...string) {
	c.t.Helper()
	b := block[json.RawMessage]{Instance: instance}
	for _, action := range actions {
		raw, err := json.Marshal(sanitizeEntry(bus.AuditEntry{
			At: c.at, Kind: bus.AuditOutcome, Action: action, Actor: c.public, User: c.public, Request: "r1", Result: "ok", Revision: 12,
		}, c.at))
		if err != nil {
			c.t.Fatal(err)
		}
		b.Entries = append(b.Entries, raw)
	}
	c.append(b, nil)
}

func (c *chainBuilder) addCheckpoint(instance string) {
	c.t.Helper()
	heads := map[string]blockRef{}
	maps.Copy(heads, c.heads)
	c.append(block[json.RawMessage]{Instance: instance, Heads: heads, Signer: c.public}, c.signer)
}

// sampleChains returns two chains with five and six blocks in turn, two checkpoints and a
// write probe. Their sequences are 1 to 14.
func sampleChains(t testing.TB) *chainBuilder {
	m := newChainBuilder(t)
	for i := range 3 {
		m.addBlock("authcallout-n1", fmt.Sprintf("connect.%d", i), "connect.x")
		m.addBlock("membership-n1", fmt.Sprintf("user.add.%d", i))
	}
	m.addCheckpoint("membership-n1") // 7
	m.stored = append(m.stored, stream.Message{Sequence: 8, Subject: subjectPrefix + stream.ProbeKey})
	for i := range 2 {
		m.addBlock("authcallout-n1", fmt.Sprintf("connect.late.%d", i))
		m.addBlock("membership-n1", fmt.Sprintf("room.create.%d", i), "room.member.add")
	}
	m.addCheckpoint("membership-n1") // 13
	m.addBlock("authcallout-n1", "connect.last")
	return m
}

func verifyMessages(messages []stream.Message, first uint64, signers ...string) bus.AuditReport {
	v := newVerifier(mainStream, first, signers)
	for _, m := range messages {
		v.checkMessage(m.Sequence, m.Subject, m.Data)
	}
	return v.finish()
}

// cloneMessages returns a copy of the stored messages that a test may change.
func (c *chainBuilder) cloneMessages() []stream.Message {
	out := slices.Clone(c.stored)
	for i := range out {
		out[i].Data = bytes.Clone(out[i].Data)
	}
	return out
}

func renumber(ms []stream.Message) []stream.Message {
	for i := range ms {
		ms[i].Sequence = uint64(i + 1)
	}
	return ms
}

// rechain computes the numbers and hashes of one chain again after a change. An
// attacker could do the same who can write to the stream, but has no key for
// checkpoints.
func rechain(t testing.TB, ms []stream.Message, instance string) {
	t.Helper()
	var tip blockRef
	for i := range ms {
		if ms[i].Subject != subjectPrefix+instance {
			continue
		}
		line, second, signed := bytes.Cut(ms[i].Data, []byte("\n"))
		var b block[json.RawMessage]
		if err := json.Unmarshal(line, &b); err != nil {
			t.Fatal(err)
		}
		if b.N != tip.N+1 || b.Prev != tip.Hash || b.PrevSeq != tip.Seq {
			b.N, b.Prev, b.PrevSeq = tip.N+1, tip.Hash, tip.Seq
			data, err := encodeBlock(b, nil)
			if err != nil {
				t.Fatal(err)
			}
			if signed {
				data = append(append(data, '\n'), second...)
			}
			ms[i].Data = data
		}
		tip = blockRef{b.N, ms[i].Sequence, hashOf(ms[i].Data)}
	}
}

// TestVerify: Verify accepts an unchanged audit. For every later change, it names the
// sequence, the instance and the number of the block.
func TestVerify(t *testing.T) {
	m := sampleChains(t)
	good := verifyMessages(m.stored, 1, m.public)
	if !good.OK || good.Blocks != 13 || good.Entries != 16 || good.Checkpoints != 2 || good.Unsigned != 1 || len(good.Chains) != 2 ||
		!slices.Equal(good.Signers, []string{m.public}) || good.FirstSeq != 1 || good.LastSeq != 14 {
		t.Fatalf("the audit as written: %+v", good)
	}
	replace := func(ms []stream.Message, seq int, from, to string) {
		changed := bytes.Replace(ms[seq-1].Data, []byte(from), []byte(to), 1)
		if bytes.Equal(changed, ms[seq-1].Data) {
			t.Fatalf("%q is not in %s", from, ms[seq-1].Data)
		}
		ms[seq-1].Data = changed
	}
	swapEntries := func(ms []stream.Message, seq int) {
		replace(ms, seq, `connect.1"`, `connect.y"`)
		replace(ms, seq, `connect.x"`, `connect.1"`)
		replace(ms, seq, `connect.y"`, `connect.x"`)
	}
	type location struct {
		seq      uint64
		instance string
		n        uint64
	}
	const callout, member = "authcallout-n1", "membership-n1"
	for _, c := range []struct {
		name   string
		tamper func(ms []stream.Message) []stream.Message
		found  location
		says   string
	}{
		{"an entry is altered", func(ms []stream.Message) []stream.Message {
			replace(ms, 3, "connect.1", "connect.9")
			return ms
		}, location{3, callout, 2}, "somebody altered"},
		{"an entry is altered and the chain recomputed", func(ms []stream.Message) []stream.Message {
			replace(ms, 3, "connect.1", "connect.9")
			rechain(t, ms, callout)
			return ms
		}, location{5, callout, 3}, "somebody altered a block from 1 to 3"},
		{"an entry is altered between the checkpoints and the chain recomputed", func(ms []stream.Message) []stream.Message {
			replace(ms, 11, "connect.late.1", "connect.late.8")
			rechain(t, ms, callout)
			return ms
		}, location{11, callout, 5}, "somebody altered a block from 4 to 5"},
		{"the checkpoint's own chain is recomputed", func(ms []stream.Message) []stream.Message {
			replace(ms, 4, "user.add.1", "user.add.9")
			rechain(t, ms, member)
			return ms
		}, location{7, member, 4}, "forged or altered"},
		{"a block is removed", func(ms []stream.Message) []stream.Message {
			return slices.Delete(ms, 2, 3)
		}, location{0, callout, 2}, "block 2 is missing before sequence 5"},
		{"blocks are removed and the chain recomputed", func(ms []stream.Message) []stream.Message {
			ms = slices.Delete(ms, 2, 3)
			rechain(t, ms, callout)
			return ms
		}, location{0, callout, 3}, "which the checkpoint at sequence 7 names, is missing"},
		{"two blocks are swapped", func(ms []stream.Message) []stream.Message {
			ms[2].Data, ms[4].Data = ms[4].Data, ms[2].Data
			return ms
		}, location{5, callout, 2}, "out of order"},
		{"blocks of two chains are swapped", func(ms []stream.Message) []stream.Message {
			ms[2], ms[3] = ms[3], ms[2]
			return renumber(ms)
		}, location{4, callout, 2}, "had sequence 3"},
		{"the entries of a block are swapped", func(ms []stream.Message) []stream.Message {
			swapEntries(ms, 3)
			return ms
		}, location{3, callout, 2}, "somebody altered"},
		{"a block is moved to another chain", func(ms []stream.Message) []stream.Message {
			ms[2].Subject = subjectPrefix + member
			return ms
		}, location{3, member, 2}, "a block of authcallout-n1"},
		{"a forged block is put between and the chain recomputed", func(ms []stream.Message) []stream.Message {
			forged := ms[2]
			forged.Data = bytes.Replace(forged.Data, []byte("connect.1"), []byte("connect.7"), 1)
			ms = renumber(slices.Insert(ms, 3, forged))
			rechain(t, ms, callout)
			return ms
		}, location{4, callout, 3}, "does not match the checkpoint"},
		{"a block is stored twice", func(ms []stream.Message) []stream.Message {
			return renumber(slices.Insert(ms, 6, ms[4]))
		}, location{7, callout, 3}, "a copy of sequence 5"},
		{"a second version of a block", func(ms []stream.Message) []stream.Message {
			other := ms[4]
			other.Data = bytes.Replace(other.Data, []byte("connect.2"), []byte("connect.3"), 1)
			return renumber(slices.Insert(ms, 6, other))
		}, location{7, callout, 3}, "the first one has sequence 5"},
		{"the tail is cut behind a checkpoint that is kept", func(ms []stream.Message) []stream.Message {
			kept := slices.Concat(ms[:4], ms[5:8]) // without block 3 of the auth service and all later blocks
			return kept
		}, location{0, callout, 3}, "which the checkpoint at sequence 7 names, is missing"},
		{"a checkpoint is forged with another key", func(ms []stream.Message) []stream.Message {
			forger := &chainBuilder{t: t, heads: map[string]blockRef{}, at: m.at}
			forger.signer, forger.public = auditKey(t, 9)
			forger.heads[member] = m.heads[member]
			forger.stored = ms
			forger.addCheckpoint(member)
			return forger.stored
		}, location{15, member, 8}, "not trusted"},
		{"a checkpoint is forged in the name of the key", func(ms []stream.Message) []stream.Message {
			forger := &chainBuilder{t: t, heads: map[string]blockRef{member: m.heads[member]}, at: m.at, stored: ms, public: m.public}
			forger.signer, _ = auditKey(t, 9)
			forger.addCheckpoint(member)
			return forger.stored
		}, location{15, member, 8}, "forged or altered"},
		{"an old checkpoint is replayed", func(ms []stream.Message) []stream.Message {
			old := ms[6]
			old.Sequence = 15
			return append(ms, old)
		}, location{15, member, 4}, "a copy of sequence 7"},
		{"an old checkpoint is replayed in the next place", func(ms []stream.Message) []stream.Message {
			old := ms[6]
			old.Sequence, old.Data = 15, bytes.Replace(old.Data, []byte(`"n":4`), []byte(`"n":8`), 1)
			old.Data = bytes.Replace(old.Data, []byte(`"prev":"`+m.prevOf(7)), []byte(`"prev":"`+m.heads[member].Hash), 1)
			return append(ms, old)
		}, location{15, member, 8}, "forged or altered"},
		{"a checkpoint goes back", func(ms []stream.Message) []stream.Message {
			forger := &chainBuilder{
				t: t, heads: map[string]blockRef{member: m.heads[member]}, at: m.at, stored: ms,
				signer: m.signer, public: m.public,
			}
			forger.heads[callout] = blockRef{3, 5, hashOf(ms[4].Data)}
			forger.addCheckpoint(member)
			return forger.stored
		}, location{15, member, 8}, "names block 3 of authcallout-n1, but the previous checkpoint names block 5"},
		{"a checkpoint forgets a chain", func(ms []stream.Message) []stream.Message {
			forger := &chainBuilder{
				t: t, heads: map[string]blockRef{member: m.heads[member]}, at: m.at, stored: ms,
				signer: m.signer, public: m.public,
			}
			forger.addCheckpoint(member)
			return forger.stored
		}, location{15, member, 8}, "omits authcallout-n1"},
		{"the oldest messages are gone and were not trimmed", func(ms []stream.Message) []stream.Message {
			return renumber(ms[3:])
		}, location{0, callout, 1}, "blocks 1 to 2 are missing"},
		{"a chain begins again", func(ms []stream.Message) []stream.Message {
			again := newChainBuilder(t)
			again.stored = ms
			again.addBlock(callout, "connect.new")
			again.addBlock(callout, "connect.new2")
			return again.stored
		}, location{15, callout, 1}, "a second block 1"},
		{"noise", func(ms []stream.Message) []stream.Message {
			return append(ms, stream.Message{Sequence: 15, Subject: subjectPrefix + callout, Data: []byte("noise\x1b[2J")})
		}, location{15, callout, 0}, "not a readable block"},
		{"a foreign subject", func(ms []stream.Message) []stream.Message {
			return append(ms, stream.Message{Sequence: 15, Subject: subjectPrefix + "a.b", Data: ms[0].Data})
		}, location{15, "", 0}, "which belongs to no instance"},
	} {
		t.Run(c.name, func(t *testing.T) {
			report := verifyMessages(c.tamper(m.cloneMessages()), 1, m.public)
			if report.OK {
				t.Fatal("nothing was found")
			}
			if !slices.ContainsFunc(report.Findings, func(f bus.AuditFinding) bool {
				return (location{f.Seq, f.Instance, f.N}) == c.found && strings.Contains(f.Problem, c.says)
			}) {
				t.Errorf("%v %q is not among %+v", c.found, c.says, report.Findings)
			}
			for _, f := range report.Findings {
				if strings.ContainsFunc(f.Problem, func(r rune) bool { return r < ' ' }) {
					t.Errorf("%q could write on a terminal", f.Problem)
				}
			}
		})
	}
}

// A corrected clock is reported, but leaves an intact chain valid.
func TestVerifyNotesAClockThatWentBack(t *testing.T) {
	m := sampleChains(t)
	m.at = m.at.Add(-time.Hour)
	m.addBlock("authcallout-n1", "connect.early")
	report := verifyMessages(m.stored, 1, m.public)
	if !report.OK || len(report.Notes) != 1 || report.Notes[0].Seq != 15 || !strings.Contains(report.Notes[0].Problem, "clock went back") {
		t.Errorf("%+v", report)
	}
}

func (c *chainBuilder) copyHeads() map[string]blockRef {
	out := map[string]blockRef{}
	maps.Copy(out, c.heads)
	return out
}

func (c *chainBuilder) prevOf(seq int) string {
	b, _, err := decodeBlock(c.stored[seq-1].Data)
	if err != nil {
		c.t.Fatal(err)
	}
	return b.Prev
}

// TestVerifyPrecision: after a change of any byte in a block, a finding points to that
// block.
func TestVerifyPrecision(t *testing.T) {
	m := sampleChains(t)
	for i, stored := range m.stored {
		if len(stored.Data) == 0 || i > 8 { // every chain has a later block
			continue
		}
		for at := i % 5; at < len(stored.Data); at += 5 {
			ms := m.cloneMessages()
			ms[i].Data[at] ^= 1
			report := verifyMessages(ms, 1, m.public)
			here := func(f bus.AuditFinding) bool {
				return f.Seq == stored.Sequence || (f.Seq == 0 && subjectPrefix+f.Instance == stored.Subject) ||
					f.Instance == "authcallout-n0" ||
					strings.Contains(f.Problem, fmt.Sprintf("sequence %d)", stored.Sequence))
			}
			if report.OK || !slices.ContainsFunc(report.Findings, here) {
				t.Fatalf("byte %d of sequence %d: %+v", at, stored.Sequence, report.Findings)
			}
		}
	}
}

// TestVerifyLimits: Verify cannot detect that somebody removed or rewrote the newest
// blocks, because no checkpoint covers them. The report gives their number.
func TestVerifyLimits(t *testing.T) {
	m := sampleChains(t)
	cut := verifyMessages(m.cloneMessages()[:13], 1, m.public)
	if !cut.OK || cut.Unsigned != 0 {
		t.Errorf("the tail behind the last checkpoint is cut: %+v", cut)
	}
	any := verifyMessages(m.cloneMessages(), 1)
	if !any.OK || any.Checkpoints != 2 || !slices.Equal(any.Signers, []string{m.public}) {
		t.Errorf("without trusted keys: %+v", any)
	}
	none := verifyMessages(m.cloneMessages()[:6], 1)
	if !none.OK || none.Unsigned != 6 || none.Checkpoints != 0 {
		t.Errorf("without a checkpoint: %+v", none)
	}
}

// TestVerifyTrimmed: Verify reports no finding if a full stream has dropped any number
// of its oldest blocks. It still compares the other blocks with the checkpoints.
func TestVerifyTrimmed(t *testing.T) {
	m := sampleChains(t)
	for cut := 1; cut < len(m.stored); cut++ {
		report := verifyMessages(m.stored[cut:], m.stored[cut].Sequence, m.public)
		if !report.OK {
			t.Errorf("trimmed before sequence %d: %+v", m.stored[cut].Sequence, report.Findings)
		}
	}
	ms := m.cloneMessages()[4:]
	ms[0].Data = bytes.Replace(ms[0].Data, []byte("connect.2"), []byte("connect.3"), 1)
	if report := verifyMessages(ms, 5, m.public); report.OK {
		t.Error("an altered block at the cut was not found")
	}
}

// TestVerifyFlood: the size of the report is limited, even if the stream is full of
// invalid messages.
func TestVerifyFlood(t *testing.T) {
	m := sampleChains(t)
	ms := m.cloneMessages()
	for i := range 1000 {
		ms = append(ms, stream.Message{Sequence: uint64(15 + i), Subject: fmt.Sprintf("%sx.%d", subjectPrefix, i)})
	}
	report := verifyMessages(ms, 1)
	if len(report.Findings) != maxFindings+1 || report.Findings[maxFindings].Problem != "and 900 more findings" {
		t.Errorf("%d findings, the last %+v", len(report.Findings), report.Findings[len(report.Findings)-1])
	}
	far := newChainBuilder(t)
	far.heads["a"] = blockRef{maxBlockNumber - 1, 1, strings.Repeat("0", 64)}
	far.addBlock("a", "x")
	far.addBlock("a", "y") // beyond the largest valid number
	if report := verifyMessages(far.stored, 1); len(report.Findings) != 2 {
		t.Errorf("a huge number: %+v", report.Findings)
	}
}

// auditVector is the content of testdata/chain.json: stored messages with which
// readers in other languages can test themselves.
type auditVector struct {
	Signer   string          `json:"signer"`
	Seed     string          `json:"seed"` // of the signer; used nowhere else
	Signed   string          `json:"signed"`
	Messages []vectorMessage `json:"messages"`
}

type vectorMessage struct {
	Seq     uint64 `json:"seq"`
	Subject string `json:"subject"`
	Data    string `json:"data"`
	SHA256  string `json:"sha256"`
}

// TestVectors: the test vectors match the format. They are two blocks and a checkpoint
// over them.
func TestVectors(t *testing.T) {
	m := newChainBuilder(t)
	m.addBlock("membership-n1", "user.add", "room.create")
	m.addBlock("membership-n1", "user.revoke")
	m.addCheckpoint("membership-n1")
	seed, err := m.signer.Seed()
	if err != nil {
		t.Fatal(err)
	}
	line, _, _ := bytes.Cut(m.stored[2].Data, []byte("\n"))
	v := auditVector{Signer: m.public, Seed: string(seed), Signed: signingDomain + string(line)}
	for _, s := range m.stored {
		v.Messages = append(v.Messages, vectorMessage{s.Sequence, s.Subject, string(s.Data), hashOf(s.Data)})
	}
	var want bytes.Buffer
	enc := json.NewEncoder(&want)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(v); err != nil {
		t.Fatal(err)
	}
	const file = "testdata/chain.json"
	if *update {
		if err := os.WriteFile(file, want.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want.Bytes()) {
		t.Fatalf("%s is not what the code writes now:\n%s", file, want.Bytes())
	}
	var read auditVector
	if err := json.Unmarshal(got, &read); err != nil {
		t.Fatal(err)
	}
	var stored []stream.Message
	for _, s := range read.Messages {
		stored = append(stored, stream.Message{Sequence: s.Seq, Subject: s.Subject, Data: []byte(s.Data)})
	}
	if report := verifyMessages(stored, 1, read.Signer); !report.OK || report.Checkpoints != 1 || report.Unsigned != 0 {
		t.Errorf("the vectors: %+v", report)
	}
}

// FuzzBlock: decodeBlock accepts any bytes without a crash, and a block without an
// error names its writer. Verify reports every foreign message.
func FuzzBlock(f *testing.F) {
	m := sampleChains(f)
	for _, s := range m.stored {
		f.Add(s.Data)
	}
	f.Add([]byte(`{"v":1,"instance":"a","n":1,"prev":"","at":"2026-11-25T00:00:00Z","heads":{"a":{}},"signer":"U"}` + "\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		b, sig, err := decodeBlock(data)
		if err == nil && (b.N == 0 || !instancePattern.MatchString(b.Instance) || len(b.Entries) > maxBlockEntries ||
			(sig != nil) != (b.Signer != "")) {
			t.Errorf("%q reads as %+v", data, b)
		}
		v := newVerifier(mainStream, 1, nil)
		for seq, s := range m.stored[:7] {
			v.checkMessage(uint64(2*seq+1), s.Subject, s.Data)
			v.checkMessage(uint64(2*seq+2), s.Subject, data)
		}
		if r := v.finish(); r.OK {
			t.Errorf("a foreign message after each block of two chains, and nothing found: %q", data)
		}
	})
}

// TestEntriesAreBounded: untrusted text can neither make a block too large nor send control characters to a terminal.
func TestEntriesAreBounded(t *testing.T) {
	now := time.Date(2026, 11, 25, 12, 0, 0, 123456789, time.UTC)
	long := "x" + strings.Repeat("é", 500) + "\x00" // a character crosses the limit
	hostile := bus.AuditEntry{
		Kind: "connect", Action: "a\nb\x1b[2Jc", Actor: "\xff\xfe", User: long, Room: bus.RoomID("x\u202ey"), From: "::1", Request: "r\tr",
		Result: "deny", Code: bus.Code("c\u0085"), Detail: strings.Repeat("<", 10_000) + "aé",
	}
	a := NewWriter(Config{Instance: "membership-n1", Now: func() time.Time { return now }})
	a.configErr = nil // this test needs no server
	a.RecordAsync(hostile)
	e := a.queue[0].entry // it is bounded already while it waits
	for _, s := range []string{
		string(e.Kind), e.Action, e.Actor, e.User, string(e.Room), e.From, e.Request, e.Result,
		string(e.Code), e.Detail,
	} {
		if len(s) > maxTextSize || !utf8.ValidString(s) || strings.ContainsAny(s, "\n\t\x00\x1b\u202e\u0085") {
			t.Errorf("%q", s)
		}
	}
	if e.Action != "a?b?[2Jc" || e.User != "x"+strings.Repeat("é", 99) || !e.At.Equal(now.Truncate(time.Millisecond)) {
		t.Errorf("%+v", e)
	}
}

// TestBlocksAreBounded: the queue writes its entries in order, in blocks that the
// stream accepts. It counts the entries for which it has no space.
func TestBlocksAreBounded(t *testing.T) {
	a := NewWriter(Config{Instance: "membership-n1"})
	a.configErr = nil // this test needs no server
	for i := range maxQueued + 5 {
		a.RecordAsync(bus.AuditEntry{
			Kind: bus.AuditOutcome, Action: fmt.Sprintf("n%d", i), Detail: strings.Repeat("<", 300),
			From: strings.Repeat("\"", 300),
		})
	}
	if a.Dropped() != 5 {
		t.Errorf("%d dropped of 5", a.Dropped())
	}
	next, dropped := 0, uint64(0)
	for f := a.dequeueBlock(); f != nil; f = a.dequeueBlock() {
		dropped += f.dropped
		if err := a.buildBlock(f); err != nil {
			t.Fatal(err)
		}
		if len(f.data) > maxBlockSize {
			t.Fatalf("a block of %d bytes", len(f.data))
		}
		b, _, err := decodeBlock(f.data)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range b.Entries {
			if e.Action != fmt.Sprintf("n%d", next) {
				t.Fatalf("%s in the place of n%d", e.Action, next)
			}
			next++
		}
		a.markStored(f, f.n)
	}
	if next != maxQueued || dropped != 5 || a.sweepAndChooseDelay() <= 0 {
		t.Errorf("%d entries, %d dropped", next, dropped)
	}
}

// TestRepeatedEntriesAreFolded: an attacker who tries to log in again and again, under any names, adds
// only a few entries a minute and one with the number of the others. An attempt from a
// new address still gets its own entry.
func TestRepeatedEntriesAreFolded(t *testing.T) {
	now := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
	a := NewWriter(Config{Instance: "authcallout-n1", Now: func() time.Time { return now }})
	a.configErr = nil
	deny := func(code bus.Code, user, from string) {
		a.RecordAsync(bus.AuditEntry{Kind: bus.AuditConnect, Action: "connect", User: user, From: from, Result: "deny", Code: code})
	}
	for i := range 1000 {
		deny(bus.Unauthenticated, fmt.Sprintf("U%d", i), "10.0.0.1")
	}
	if a.queuedAsync != maxFullRepeats {
		t.Errorf("%d entries for a stranger of many names", a.queuedAsync)
	}
	for i := range 1000 {
		deny(bus.Forbidden, "UA", "10.0.0.1")
		if i == 999 {
			deny(bus.Forbidden, "UA", "10.0.0.2")
		}
	}
	deny(bus.Forbidden, "UB", "10.0.0.1")
	if a.queuedAsync != 2*maxFullRepeats+2 {
		t.Errorf("%d entries, want %d", a.queuedAsync, 2*maxFullRepeats+2)
	}
	now = now.Add(repeatWindow)
	a.mu.Lock()
	a.sweepCountersLocked(now)
	a.mu.Unlock()
	summaries := map[string]int{}
	for _, i := range a.queue[2*maxFullRepeats+2:] {
		summaries[i.entry.Detail]++
	}
	if len(summaries) != 1 || summaries["984 more like this within 1m0s"] != 2 || len(a.repeatCounters) != 0 {
		t.Errorf("told %v", summaries)
	}
	for i := range maxCounters + 10 {
		deny(bus.Forbidden, fmt.Sprintf("U%d", i), "10.0.0.1")
	}
	if len(a.repeatCounters) > maxCounters || a.Dropped() == 0 {
		t.Errorf("%d folds, %d dropped", len(a.repeatCounters), a.Dropped())
	}
}

// Audit entries are rate-limited per member, but not for admins. The stream of access changes contains only changes
// that had an effect.
func TestEntryQuotaPerActor(t *testing.T) {
	now := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
	for actor, want := range map[string]int{
		"UMEMBER": int(mainStreamQuota.burst),
		"UADMIN":  3 * int(mainStreamQuota.burst), "direct": 3 * int(mainStreamQuota.burst),
	} {
		a := NewWriter(Config{
			Instance: "membership-n1", Now: func() time.Time { return now },
			Admin: func(who string) bool { return who == "UADMIN" },
		})
		a.configErr, a.accessWriter.configErr = nil, nil
		written := 0
		for i := range 3 * int(mainStreamQuota.burst) {
			a.RecordAsync(bus.AuditEntry{Kind: bus.AuditOutcome, Action: "room.blob.put", Actor: actor, User: fmt.Sprint(i), Result: "ok"})
			written += len(a.queue)
			a.queue, a.queuedAsync = nil, 0
			a.accessWriter.queue, a.accessWriter.queuedAsync = nil, 0
		}
		if written != want {
			t.Errorf("%s has %d entries, want %d", actor, written, want)
		}
	}
	a := NewWriter(Config{Instance: "membership-n1", Now: func() time.Time { return now }})
	a.configErr, a.accessWriter.configErr = nil, nil
	written := 0
	for i := range 24 * 60 * 10 { // a day, ten changes a minute
		now = now.Add(6 * time.Second)
		a.RecordAsync(bus.AuditEntry{Kind: bus.AuditOutcome, Action: "room.hide", Actor: "UMEMBER", User: fmt.Sprint(i), Result: "ok"})
		written += len(a.accessWriter.queue)
		a.queue, a.queuedAsync, a.accessWriter.queue, a.accessWriter.queuedAsync = nil, 0, nil, 0
	}
	if day := int(accessStreamQuota.burst + 24*3600*accessStreamQuota.rate + 24); written > day || written < day-30 {
		t.Errorf("%d entries in a day, want about %d", written, day)
	}
	for _, c := range []struct {
		e    bus.AuditEntry
		kept bool
	}{
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.revoke", Result: "ok"}, true},
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.revoke", Result: "unproven"}, true},
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.revoke", Result: "failed"}, true}, // it may have been committed
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.revoke", Result: "already"}, false},
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.revoke", Result: "refused"}, false},
		{bus.AuditEntry{Kind: bus.AuditAttempt, Action: "user.revoke"}, false},
		{bus.AuditEntry{Kind: bus.AuditConnect, Action: "connect", Result: "allow"}, false},
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "room.set", Result: "ok"}, false},
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.renew", Result: "ok"}, false},
		{bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.renew", Result: "ok", Detail: "account a" + GroupsChanged + "[ops]"}, true},
	} {
		if got := changesAccess(c.e); got != c.kept {
			t.Errorf("%+v is kept: %v", c.e, got)
		}
	}
}

// TestRecordWithoutAStream: Record returns an error in time if the entry cannot be
// stored, and the entry does not appear later.
func TestRecordWithoutAStream(t *testing.T) {
	if err := NewWriter(Config{Instance: "a.b"}).Record(t.Context(), bus.AuditEntry{}); bus.CodeOf(err) != bus.Internal {
		t.Errorf("an impossible name: %v", err)
	}
	a := NewWriter(Config{Instance: "membership-n1"})
	a.configErr = nil
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for n := range maxFullRepeats + 2 { // repeated attempts are not folded now
		if err := a.Record(ctx, bus.AuditEntry{
			Kind:   bus.AuditAttempt,
			Action: "user.add",
		}); bus.CodeOf(err) != bus.Unavailable ||
			!strings.Contains(err.Error(), "nothing was recorded") {
			t.Errorf("nobody writes, attempt %d: %v", n+1, err)
		}
	}
	if len(a.queue) != 0 || a.queuedSync != 0 {
		t.Errorf("the entry still waits: %d", len(a.queue))
	}
}

// TestCursor: each position has exactly one valid cursor.
func TestCursor(t *testing.T) {
	for s, want := range map[string]cursor{"": {}, "1.0": {1, 0}, "91.200": {91, 200}} {
		if got, err := parseCursor(s); err != nil || got != want {
			t.Errorf("%q: %v, %v", s, got, err)
		}
	}
	for _, s := range []string{
		"1", "1.", ".1", "0.1", "01.1", "1.01", "+1.1", "1.-1", "1.1.1", "99999999999999999999.1",
		"a.b", "1.99999",
	} {
		if _, err := parseCursor(s); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%q: %v", s, err)
		}
	}
}

// TestWriterKeepsNewestHead: a writer continues from the newest block that it knows,
// even if the stream has lost or altered that block.
func TestWriterKeepsNewestHead(t *testing.T) {
	m := sampleChains(t)
	a := NewWriter(Config{Instance: "authcallout-n1"})
	at := func(seq int) *stream.Message { return &m.stored[seq-1] }
	a.updateHead(at(5))
	if a.head.N != 3 || a.lastSeq != 5 {
		t.Fatalf("%+v", a.head)
	}
	known := a.head
	altered := *at(5)
	altered.Data = bytes.Replace(altered.Data, []byte("connect.2"), []byte("connect.3"), 1)
	noise := stream.Message{Sequence: 9, Subject: subjectPrefix + "authcallout-n1", Data: []byte("noise")}
	for name, m := range map[string]*stream.Message{"older": at(3), "altered": &altered, "gone": nil, "noise": &noise} {
		a.updateHead(m)
		if a.head != known || (m != nil && a.lastSeq != m.Sequence) || (m == nil && a.lastSeq != 0) {
			t.Errorf("%s: %+v, last %d", name, a.head, a.lastSeq)
		}
	}
	a.updateHead(at(9))
	if a.head.N != 4 || a.lastSeq != 9 {
		t.Errorf("a block of another process: %+v", a.head)
	}
}
