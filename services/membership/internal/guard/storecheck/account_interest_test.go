package storecheck

import (
	"bytes"
	"testing"
)

// Only an interest stream gets its settings back, and only when the server may run its replica. A later check leaves it so.
func TestReplacedInterestStreamKeepsItsSettings(t *testing.T) {
	for name, c := range map[string]struct {
		retention   string
		damagedFile func(*fixture) string
		hasSettings bool
	}{
		"messages":     {"interest", func(f *fixture) string { return f.stream("msgs/2.blk") }, true},
		"held":         {"interest", func(f *fixture) string { return f.raft("snapshots/snap.7.30") }, false},
		"a work queue": {"workqueue", func(f *fixture) string { return f.stream("msgs/2.blk") }, false},
	} {
		f := newAccountFixture(t, `,"retention":"`+c.retention+`"`)
		f.write(f.stream("meta.sum"), []byte("checksum"))
		settings := f.read(f.stream("meta.inf"))
		f.edit(c.damagedFile(f), flipBit)
		var n DamageNotice
		for range 2 {
			n = f.check()
			if !n.AwaitsReplacement() || exists(f.stream("msgs/1.blk")) || exists(f.stream("meta.inf")) != c.hasSettings {
				t.Fatalf("%s: %+v, settings: %v", name, n, exists(f.stream("meta.inf")))
			}
		}
		if n.Held {
			orders := Orders{Streams: map[string]Order{f.id(): {FoundAt: n.FoundAt, Action: ActionReplace}}}
			f.must(WriteOrders(OrdersPath(f.open().reportPath), orders))
			f.check()
		}
		if c.retention != "interest" {
			continue
		}
		if !bytes.Equal(f.read(f.stream("meta.inf")), settings) || string(f.read(f.stream("meta.sum"))) != "checksum" {
			t.Errorf("%s: the settings have changed", name)
		}
	}
}
