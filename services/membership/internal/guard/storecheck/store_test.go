package storecheck

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func (f *fixture) remove(path string) { f.must(os.RemoveAll(path)) }

// rewriteConfig gives the file with the stream's settings the time at which a server writes it again.
func (f *fixture) rewriteConfig(after time.Duration) {
	f.now = f.now.Add(after)
	f.must(os.Chtimes(f.stream("meta.inf"), f.now, f.now))
}

func TestCheckSetsDamagedReplicasAside(t *testing.T) {
	for name, c := range map[string]struct {
		part   Part
		damage func(*fixture)
	}{
		"a bit in an older block":   {PartMessages, func(f *fixture) { f.edit(f.stream("msgs/1.blk"), flipBit) }},
		"a cut inside a record":     {PartMessages, func(f *fixture) { f.edit(f.stream("msgs/1.blk"), func(b []byte) []byte { return b[:200] }) }},
		"a cut between records":     {PartMessages, func(f *fixture) { f.edit(f.stream("msgs/2.blk"), keepRecords(5, 10)) }},
		"a cut in the newest block": {PartMessages, func(f *fixture) { f.edit(f.stream("msgs/3.blk"), keepRecords(2, 10)) }},
		"the oldest block gone":     {PartMessages, func(f *fixture) { f.remove(f.stream("msgs/1.blk")) }},
		"the same after a start":    {PartMessages, func(f *fixture) { f.rewriteConfig(time.Second); f.remove(f.stream("msgs/1.blk")) }},
		"a middle block gone":       {PartMessages, func(f *fixture) { f.remove(f.stream("msgs/2.blk")) }},
		"the snapshot's block gone": {PartMessages, func(f *fixture) { f.block(4, 31, 32); f.remove(f.stream("msgs/3.blk")) }},
		"the settings gone":         {PartMessages, func(f *fixture) { f.remove(f.stream("meta.inf")) }},
		"a cut that the server forgot": {PartMessages, func(f *fixture) {
			f.edit(f.stream("msgs/2.blk"), keepRecords(5, 10))
			f.snapshot(30, 1, 30, SeqRange{16, 20})
		}},
		"a bit in the snapshot": {PartLog, func(f *fixture) { f.edit(f.raft("snapshots/snap.7.25"), flipBit) }},
		"the snapshot gone":     {PartLog, func(f *fixture) { f.remove(f.raft("snapshots")) }},
		"a bit in the log":      {PartLog, func(f *fixture) { f.edit(f.raft("msgs/1.blk"), flipBit) }},
		"a cut in the log":      {PartLog, func(f *fixture) { f.edit(f.raft("msgs/1.blk"), keepRecords(2, 5)) }},
		"all Raft files gone":   {PartLog, func(f *fixture) { f.remove(f.raft("")) }},
		"the term gone":         {PartTerm, func(f *fixture) { f.remove(f.raft("tav.idx")) }},
		"the peers cut":         {PartPeers, func(f *fixture) { f.edit(f.raft("peers.idx"), func(b []byte) []byte { return b[:12] }) }},
		"a bit in the index":    {PartIndex, func(f *fixture) { f.index(30); f.edit(f.stream("msgs/index.db"), flipBit) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, `,"max_bytes":1000000`)
			if n := f.check(); n != (DamageNotice{}) {
				t.Fatalf("before the damage: %+v", n)
			}
			if info, _ := stat(f.dir); info.CreatedAt == 0 && strings.Contains(name, "forgot") {
				t.Skip("this file system does not tell a new file from an old one")
			}
			c.damage(f)
			n := f.check()
			if n.Part != c.part || n.State != StateQuarantined {
				t.Fatalf("%+v, want damage of the %s", n, c.part)
			}
			if stays := c.part != PartMessages && c.part != PartLog; exists(f.stream("")) != stays {
				t.Errorf("the messages stay: %v, want %v", !stays, stays)
			}
			if stays := c.part != PartLog; exists(f.raft("msgs")) != stays {
				t.Errorf("the log stays: %v, want %v", !stays, stays)
			}
			if n.Held != (c.part == PartLog) || f.isHeld() != n.Held {
				t.Errorf("held: %v, with its file: %v", n.Held, f.isHeld())
			}
			if term, err := os.ReadFile(f.raft("tav.idx")); err != nil || littleEndian.Uint64(term) < 7 {
				t.Errorf("the replica has forgotten its term: %v, %v", term, err)
			}
			if again := f.check(); !reflect.DeepEqual(again, n) {
				t.Errorf("the next check has changed the notice to %+v", again)
			}
			f.must(f.open().Clear(t.Context(), testStream))
			if n := f.check(); n != (DamageNotice{}) {
				t.Errorf("after the repair: %+v", n)
			}
		})
	}
}

func TestCheckIgnoresNormalChanges(t *testing.T) {
	dropBlock := func(index string, operations ...[]byte) func(*fixture) {
		return func(f *fixture) { f.remove(f.stream("msgs/" + index + ".blk")); f.log(operations...) }
	}
	var deletions, replacements [][]byte
	for _, seq := range []string{"17", "18", "19", "20"} {
		deletions = append(deletions, []byte("\x06"+`{"seq":`+seq+`}`))
		replacements = append(replacements, messageOperation("store.ops."+seq, 1<<62))
	}
	for name, c := range map[string]struct {
		config string
		change func(*fixture)
	}{
		"the limit of bytes":       {`,"max_bytes":2900`, dropBlock("1")},
		"the limit of messages":    {`,"max_msgs":20`, dropBlock("1")},
		"the limit of age":         {`,"max_age":3600000000000`, func(f *fixture) { f.now = f.now.Add(time.Hour); dropBlock("1")(f) }},
		"a limit that was lowered": {"", func(f *fixture) { f.rewriteConfig(time.Hour); dropBlock("1")(f) }},
		"one lowered after a start": {"", func(f *fixture) {
			f.write(f.stream("meta.inf"), []byte(`{"num_replicas":3,"retention":"limits","max_msgs":1000}`))
			f.rewriteConfig(time.Second)
			dropBlock("1")(f)
		}},
		"deletions":                 {"", dropBlock("2", deletions...)},
		"a purge":                   {"", dropBlock("2", []byte("\x05"+`{"request":{"filter":"store.*.>"}}`))},
		"newer records of the keys": {`,"max_msgs_per_subject":1`, dropBlock("2", replacements...)},
		"a compaction":              {"", func(f *fixture) { f.block(2, 11, 12); f.snapshot(30, 1, 30, SeqRange{13, 20}) }},
		"a power cut: a torn block": {"", func(f *fixture) { f.edit(f.stream("msgs/3.blk"), func(b []byte) []byte { return b[:142*6+9] }) }},
		"a power cut: a hole": {"", func(f *fixture) {
			f.edit(f.stream("msgs/3.blk"), func(b []byte) []byte { clear(b[142*5 : 142*7]); return b })
		}},
		"a power cut: a torn entry": {"", func(f *fixture) { f.edit(f.raft("msgs/1.blk"), func(b []byte) []byte { return b[:len(b)-9] }) }},
		"a power cut: a spoiled entry": {"", func(f *fixture) {
			f.edit(f.raft("msgs/1.blk"), func(b []byte) []byte { clear(b[len(b)-20:]); return b })
		}},
		"a power cut: an empty index": {"", func(f *fixture) { f.write(f.stream("msgs/index.db"), nil) }},
		"a power cut: an index of 0":  {"", func(f *fixture) { f.write(f.stream("msgs/index.db"), make([]byte, 700)) }},
		"an interrupted catch-up":     {"", func(f *fixture) { f.snapshot(90, 1, 90); f.remove(f.raft("msgs")) }},
		"a group that the server has reset": {"", func(f *fixture) {
			f.remove(f.raft(""))
			f.write(f.raft("meta.inf"), []byte(`{"Created":"2026-01-02T00:00:00Z","metadata":{"type":"stream","account":"BUS","stream":"ROOM_ops"}}`))
		}},
		"a deleted stream":          {"", func(f *fixture) { f.remove(f.stream("")); f.remove(f.raft("")) }},
		"an emptied store":          {"", func(f *fixture) { f.remove(filepath.Join(f.dir, "jetstream")) }},
		"a stream with one replica": {"", func(f *fixture) { f.write(f.stream("meta.inf"), []byte(`{"num_replicas":1}`)); f.remove(f.raft("")) }},
		"a damaged ledger": {"", func(f *fixture) {
			f.edit(f.open().ledgerPath(testStream), func(b []byte) []byte { return bytes.Replace(b, []byte(`"term":7`), []byte(`"term":9`), 1) })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, c.config)
			f.check()
			c.change(f)
			if n := f.check(); n != (DamageNotice{}) {
				t.Errorf("%+v", n)
			}
		})
	}
}

// After an upgrade there is no ledger yet. The checksums and the server's own index still show damage.
func TestCheckWithoutLedger(t *testing.T) {
	f := newFixture(t, "")
	f.index(30)
	f.edit(f.stream("msgs/3.blk"), keepRecords(2, 10))
	if n := f.check(); n.Part != PartMessages || n.What != "its messages end at 22, and had reached 25" {
		t.Errorf("%+v", n)
	}
}

func TestWatchReportsAFailedCheck(t *testing.T) {
	f := newFixture(t, "")
	f.write(f.stream("meta.key"), nil)
	if _, err := f.open().Check(t.Context(), 0); err == nil || !exists(f.stream("msgs/1.blk")) {
		t.Fatalf("encrypted files must be left alone with an error: %v", err)
	}
	f.remove(f.stream("meta.key"))
	if r := newWatcher(f.open()).checkAll(t.Context()); !strings.Contains(r.Problem,
		"before the server's start has failed: ROOM_ops: its files are encrypted") {
		t.Errorf("%+v", r)
	}
	f.check()
	if r := newWatcher(f.open()).checkAll(t.Context()); r.Problem != "" {
		t.Errorf("after a good check: %+v", r)
	}
}

// The background check moves nothing. What it has found is set aside at the next start, even if the server has
// recorded the lost messages as deleted by then.
func TestWatchFindsDamageThatTheServerForgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		w := newWatcher(f.open())
		if r := w.checkAll(t.Context()); len(r.Notices) > 0 || r.Problem != "" {
			t.Fatalf("%+v", r)
		}
		f.remove(f.stream("msgs/2.blk"))
		if r := w.checkAll(t.Context()); len(r.Notices) != 1 || r.Notices[0].State != StateInUse || !exists(f.stream("")) {
			t.Fatalf("%+v", r)
		}
		if err := f.open().Clear(t.Context(), testStream); err == nil {
			t.Error("the notice of a replica in use was cleared")
		}
		f.snapshot(30, 1, 30, SeqRange{11, 20})
		if n := f.check(); n.State != StateQuarantined || exists(f.stream("")) {
			t.Errorf("%+v", n)
		}
		if r := w.checkAll(t.Context()); len(r.Notices) != 1 || r.Notices[0].State != StateQuarantined {
			t.Errorf("%+v", r)
		}
	})
}

// A flipped bit changes neither the size nor the time of a file. It is found when that file is due to be read again.
func TestWatchRereadsUnchangedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		w := newWatcher(f.open())
		w.checkAll(t.Context())
		f.edit(f.stream("msgs/1.blk"), flipBit)
		f.now = f.now.Add(WatchInterval)
		if r := w.checkAll(t.Context()); len(r.Notices) > 0 {
			t.Fatalf("an unchanged file was read again at once: %+v", r)
		}
		f.now = f.now.Add(scrubInterval)
		if r := w.checkAll(t.Context()); len(r.Notices) != 1 {
			t.Errorf("%+v", r)
		}
	})
}

func TestReadBudgetLimitsTheRate(t *testing.T) {
	b, read := readBudget{rate: scrubRate}, 0
	for range 720 { // an hour
		chosen := map[uint64]bool{}
		b.refill(WatchInterval)
		b.selectBlocks([]*block{{File: fileInfo{Inode: 1, Size: 8 << 20}}, {File: fileInfo{Inode: 2, Size: 8 << 20}}}, chosen)
		read += len(chosen)
	}
	if read < 110 || read > 114 {
		t.Errorf("%d blocks of 8 MiB are read in an hour, want 900 MiB", read)
	}
}

func TestPutBackReturnsTheFirstFiles(t *testing.T) {
	f := newFixture(t, "")
	f.edit(f.stream("msgs/1.blk"), flipBit)
	damaged, _ := os.ReadFile(f.stream("msgs/1.blk"))
	f.check()
	f.write(f.stream("meta.inf"), []byte(`{"num_replicas":3}`)) // the server makes an empty replica
	f.must(f.open().RestoreQuarantined(t.Context(), testStream))
	n := f.check()
	if now, _ := os.ReadFile(f.stream("msgs/1.blk")); n.State != StateRestored || !bytes.Equal(now, damaged) {
		t.Errorf("%+v, with %d bytes", n, len(now))
	}
	f.must(f.open().MarkForQuarantine(t.Context(), testStream))
	f.order(ActionReplace)
	if n := f.check(); n.State != StateQuarantined || exists(f.stream("")) || exists(f.raft("msgs")) {
		t.Errorf("after Mark: %+v", n)
	}
	if err := f.open().Clear(t.Context(), "../ledger"); err == nil {
		t.Error("a path was taken for the name of a stream")
	}
}

// A damaged file may contain anything.
func FuzzFormats(f *testing.F) {
	f.Add(encodeRecord("k", 1, 1, "s", []byte("payload")))
	f.Add(append(make([]byte, 20), 42, 1, 1, 1, 1, 9, 0, 2, 33, 2, 2, 22, 2, 1, 0, 0, 0))
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = readRecords(bytes.NewReader(data), "k", func(*record) {})
		_, _ = parseSnapshot("k", withChecksum("k", bytes.Clone(data)), true)
		_, _ = parseIndex("k", withChecksum("k", bytes.Clone(data)))
		parseBlockIndex("k", withChecksum("k", append([]byte{11, 4}, data...)))
		_ = readRecords(decompress(bytes.NewReader(data), int64(len(data))), "k", func(*record) {})
		isValidPeersFile(data)
		salvageRecords(data, "k")
		_, _ = parseConsumerState(data)
		new(consumerHistory).add(&record{payload: data})
		(&logChanges{lastWriteBySubject: map[string]int64{}, deleted: map[uint64]bool{}}).add(&record{payload: data})
	})
}

// A newer stream of an application account with the name of ours does not take its place, and its own files are left alone.
func TestAccountStreamDoesNotReplaceOurs(t *testing.T) {
	f := newFixture(t, `,"max_bytes":1000000`)
	f.check()
	root := filepath.Join(f.dir, "jetstream")
	f.write(filepath.Join(root, "SYS", "_js_", "S-R3F-foreign", "meta.inf"),
		[]byte(`{"Created":"2026-06-01T00:00:00Z","metadata":{"type":"stream","account":"APP_shop","stream":"ROOM_ops"}}`))
	foreign := filepath.Join(root, "APP_shop", "streams", "ROOM_ops")
	f.write(filepath.Join(foreign, "meta.inf"), []byte(`{"num_replicas":3}`))
	f.write(filepath.Join(foreign, "msgs", "1.blk"), []byte("no record"))
	if n := f.check(); n != (DamageNotice{}) {
		t.Fatalf("a notice about the account's stream: %+v", n)
	}
	f.edit(f.stream("msgs/1.blk"), flipBit)
	if n := f.check(); n.State != StateQuarantined || exists(f.stream("msgs/1.blk")) || !exists(filepath.Join(foreign, "msgs", "1.blk")) {
		t.Errorf("our damaged replica is not the one that is set aside: %+v", n)
	}
}
