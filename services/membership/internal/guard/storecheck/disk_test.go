package storecheck

import (
	"path/filepath"
	"testing"
)

// After an exchange no file is judged or moved, and the report says why, until an operator accepts it.
func TestNothingIsRepairedAfterAnExchange(t *testing.T) {
	f := newFixture(t, `,"max_bytes":1000000`)
	f.check()
	f.edit(f.stream("msgs/1.blk"), flipBit)
	records := DiskRecords(f.open().reportPath)
	f.write(filepath.Join(string(records), "exchange.json"), nil)
	if n := f.check(); n != (DamageNotice{}) || !exists(f.stream("msgs/1.blk")) {
		t.Errorf("the check has acted: %+v", n)
	}
	if r := newWatcher(f.open()).checkIfDiskUsable(t.Context()); len(r.Notices) > 0 {
		t.Errorf("the watcher has judged the files: %+v", r)
	}
	f.open().Watch(t.Context(), func() bool { return true })
	if r, _, err := ReadReport(f.open().reportPath); r.Exchange == nil || r.Resync != nil {
		t.Errorf("the report is %+v (%v), want only the exchange", r, err)
	}
	f.must(records.Accept())
	if n := f.check(); n.State != StateQuarantined {
		t.Errorf("after Accept: %+v, want a replica that is set aside", n)
	}
}
