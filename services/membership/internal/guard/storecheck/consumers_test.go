package storecheck

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

const (
	testConsumer      = "ops~shared-q"
	testConsumerGroup = "C-R3F-test"
)

func (f *fixture) state() string { return f.stream("obs/" + testConsumer + "/" + stateFile) }

func (f *fixture) consumerRaft(name string) string {
	return filepath.Join(f.open().raftRoot(), testConsumerGroup, name)
}

func uvarints(prefix []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		prefix = binary.AppendUvarint(prefix, n)
	}
	return prefix
}

// encodeState returns the state of a consumer that has delivered up to a message, of which the last few are pending.
func encodeState(delivered, pending uint64) []byte {
	floor := delivered - pending
	data := uvarints([]byte{stateMagic, stateVersion}, floor, floor, delivered, delivered, pending)
	if pending > 0 {
		data = binary.AppendVarint(data, 1_000_000)
	}
	for i := range pending {
		data = uvarints(data, i+1, i+1, 0)
	}
	return uvarints(data, 0)
}

// consumer writes a consumer that has delivered the messages 1 to 10, of which 9 and 10 are pending. With a snapshot
// its log begins at message 6.
func (f *fixture) consumer(withSnapshot bool) (base []byte) {
	f.write(f.stream("obs/"+testConsumer+"/meta.inf"), fmt.Appendf(nil, `{"Created":%q,"deliver_policy":"all"}`, f.now.Format(time.RFC3339)))
	f.write(f.consumerRaft("meta.inf"),
		[]byte(`{"metadata":{"type":"consumer","account":"BUS","stream":"ROOM_ops","consumer":"`+testConsumer+`"}}`))
	f.write(f.state(), encodeState(10, 2))
	base = encodeStartState(0)
	first := uint64(1)
	operations := [][]byte{littleEndian.AppendUint64([]byte{10}, 1)}
	if withSnapshot {
		base, first, operations = encodeState(5, 0), 6, nil
		head := littleEndian.AppendUint32(littleEndian.AppendUint64(littleEndian.AppendUint64(nil, 7), first-1), 0)
		f.write(f.consumerRaft("snapshots/snap.7.5"), withChecksum(testConsumerGroup, append(head, base...)))
	}
	for seq := first; seq <= 10; seq++ {
		if operations = append(operations, uvarints([]byte{7}, seq, seq, 1, 0)); seq <= 8 {
			operations = append(operations, uvarints([]byte{8}, seq, seq))
		}
	}
	f.write(f.consumerRaft("msgs/1.blk"), encodeLog(testConsumerGroup, first, operations))
	return base
}

// Whichever bit of the state flips, the server starts from a state that has a checksum.
func TestStateOfAConsumerComesFromItsLog(t *testing.T) {
	for _, withSnapshot := range []bool{false, true} {
		f := newFixture(t, "")
		base := f.consumer(withSnapshot)
		if n := f.check(); n != (DamageNotice{}) || !bytes.Equal(f.read(f.state()), base) {
			t.Fatalf("without damage: %+v, %x", n, f.read(f.state()))
		}
		for bit := range 8 * len(encodeState(10, 2)) {
			state := encodeState(10, 2)
			state[bit/8] ^= 1 << (bit % 8)
			f.write(f.state(), state)
			if f.check(); !bytes.Equal(f.read(f.state()), base) {
				t.Errorf("snapshot %v, bit %d: the state is %x", withSnapshot, bit, f.read(f.state()))
			}
		}
	}
}

func TestCheckReportsDamagedConsumers(t *testing.T) {
	for name, c := range map[string]struct {
		damage      func(*fixture)
		isLogIntact bool
	}{
		"a state that is ahead": {func(f *fixture) { f.write(f.state(), uvarints([]byte{22, 2}, 10, 10, 10, 74, 0, 0)) }, true},
		"a cut state":           {func(f *fixture) { f.write(f.state(), encodeState(10, 2)[:5]) }, true},
		"a bit in the log":      {func(f *fixture) { f.edit(f.consumerRaft("msgs/1.blk"), flipBit) }, false},
		"a bit in the snapshot": {func(f *fixture) { f.edit(f.consumerRaft("snapshots/snap.7.5"), flipBit) }, false},
		"the snapshot gone":     {func(f *fixture) { f.remove(f.consumerRaft("snapshots")) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "")
			want := f.consumer(true)
			c.damage(f)
			if n := f.check(); n.Part != PartConsumer || n.State != StateQuarantined || !exists(f.stream("msgs/1.blk")) {
				t.Errorf("%+v", n)
			}
			if !c.isLogIntact { // if all nodes have this verdict, the queue must not begin again
				want = encodeState(10, 2)
			}
			if f.check(); !bytes.Equal(f.read(f.state()), want) || exists(f.consumerRaft("msgs")) != c.isLogIntact {
				t.Errorf("the state is %x, and the log stays: %v", f.read(f.state()), exists(f.consumerRaft("msgs")))
			}
		})
	}
}

func TestCheckLeavesAStateThatTheLogCannotRebuild(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"it was restored": func(f *fixture) {
			f.write(f.consumerRaft("msgs/1.blk"), encodeLog(testConsumerGroup, 1, [][]byte{uvarints([]byte{7}, 10, 10, 1, 0)}))
		},
		"an unknown operation": func(f *fixture) {
			f.write(f.consumerRaft("msgs/1.blk"), encodeLog(testConsumerGroup, 1, [][]byte{uvarints([]byte{7}, 1, 1, 1, 0), {99}}))
		},
		"a second group": func(f *fixture) { f.write(f.consumerRaft("../C-R3F-old/meta.inf"), f.read(f.consumerRaft("meta.inf"))) },
	} {
		f := newFixture(t, "")
		f.consumer(false)
		change(f)
		if n := f.check(); n != (DamageNotice{}) || !bytes.Equal(f.read(f.state()), encodeState(10, 2)) {
			t.Errorf("%s: %+v, %x", name, n, f.read(f.state()))
		}
	}
}

// Without a consumer this block would be read again only after an hour.
func TestWatchRereadsWhatAConsumerHasPassed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		f.consumer(true)
		w := newWatcher(f.open())
		w.checkAll(t.Context())
		f.now = f.now.Add(time.Minute)
		quiet := f.now
		f.edit(f.stream("msgs/2.blk"), func(b []byte) []byte { b[142*3+60] ^= 1; return b })
		if r := w.checkAll(t.Context()); len(r.Notices) > 0 {
			t.Fatalf("a block that nobody has read was read again: %+v", r)
		}
		f.write(f.state(), encodeState(22, 0))
		var r Report
		for range 2 {
			f.now = f.now.Add(WatchInterval)
			r = w.checkAll(t.Context())
		}
		want := &Exposure{
			Lost: []SeqRange{{14, 14}}, Consumers: map[string]Cursor{testConsumer: {After: 10, Since: quiet}}, Since: quiet.Add(WatchInterval),
		}
		if len(r.Notices) != 1 || !reflect.DeepEqual(r.Notices[0].Exposure, want) {
			t.Fatalf("%+v, want %+v", r.Notices, want)
		}
		f.orderWith(Order{ConsumersChecked: true, Skipped: "one"})
		if n := w.checkAll(t.Context()).Notices[0]; n.Exposure != nil || n.Skipped != "one" {
			t.Errorf("after the consumers were checked: %+v", n)
		}
	})
}

// The server skips one message with a wrong checksum, but gives up the rest of a block whose records it cannot tell apart.
func TestExposureNamesWhatTheServerCannotRead(t *testing.T) {
	for name, c := range map[string]struct {
		damage func(*fixture)
		want   []SeqRange
	}{
		"a bit": {func(f *fixture) { f.edit(f.stream("msgs/1.blk"), func(b []byte) []byte { b[142*9+60] ^= 1; return b }) }, []SeqRange{{10, 10}}},
		"zeros": {func(f *fixture) {
			f.edit(f.stream("msgs/1.blk"), func(b []byte) []byte { clear(b[284:300]); return b })
		}, []SeqRange{{3, 10}}},
		"a cut":                   {func(f *fixture) { f.edit(f.stream("msgs/2.blk"), keepRecords(5, 10)) }, []SeqRange{{16, 20}}},
		"no stream":               {func(f *fixture) { f.remove(f.stream("")) }, []SeqRange{{1, 10}, {11, 20}, {21, 30}}},
		"a lost block and no log": {func(f *fixture) { f.remove(f.stream("msgs/2.blk")); f.remove(f.raft("msgs")) }, []SeqRange{{11, 20}}},
		"a lost block":            {func(f *fixture) { f.remove(f.stream("msgs/2.blk")) }, []SeqRange{{11, 20}}},
	} {
		f := newFixture(t, "")
		f.check()
		c.damage(f)
		if e := f.check().Exposure; e == nil || !slices.Equal(e.Lost, c.want) {
			t.Errorf("%s: %+v, want %v", name, e, c.want)
		}
	}
}

// Watch reports the first damage that it finds. The check after the stop finds the rest, and says how far the consumer had come.
func TestExposureGrowsWithLaterFindings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		f.consumer(true)
		w := newWatcher(f.open())
		w.checkAll(t.Context())
		f.remove(f.stream("msgs/2.blk"))
		w.checkAll(t.Context())
		f.edit(f.stream("msgs/1.blk"), func(b []byte) []byte { b[60] ^= 1; return b })
		e := f.check().Exposure
		if e == nil || !slices.Equal(e.Lost, []SeqRange{{11, 20}, {1, 1}}) || e.Reached[testConsumer] != 10 {
			t.Errorf("%+v", e)
		}
	})
}
