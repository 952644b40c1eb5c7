package storecheck

import "testing"

// The list of expiries goes if the blocks do not end as the index says. After a clean stop it stays, and saves the server a scan.
func TestCheckDropsStaleExpiries(t *testing.T) {
	for name, c := range map[string]struct {
		change    func(*fixture)
		wantStays bool
	}{
		"a clean stop":     {func(*fixture) {}, true},
		"another end":      {func(f *fixture) { f.block(3, 21, 31) }, false},
		"a newer block":    {func(f *fixture) { f.block(4, 31, 32) }, false},
		"without an index": {func(f *fixture) { f.remove(f.stream("msgs/index.db")) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newAccountFixture(t, `,"allow_msg_ttl":true`)
			newest := f.read(f.stream("msgs/3.blk"))
			f.edit(f.stream("msgs/index.db"), func(index []byte) []byte {
				return withChecksum(testStream, append(index[:len(index)-16], newest[len(newest)-8:]...))
			})
			f.write(f.stream("msgs/thw.db"), []byte{1})
			c.change(f)
			if n := f.check(); n != (DamageNotice{}) || exists(f.stream("msgs/thw.db")) != c.wantStays {
				t.Errorf("%+v; the list stays: %v", n, !c.wantStays)
			}
		})
	}
}

// The markers in unibus's own buckets have TTLs too, so their list of expiries is dropped by the same rule.
func TestCheckDropsStaleExpiriesOfControlBuckets(t *testing.T) {
	for _, hasCrashed := range []bool{false, true} {
		f := newFixtureIn(t, "CTRL", `,"allow_msg_ttl":true`)
		f.indexBlocks(1, 2, 3)
		newest := f.read(f.stream("msgs/3.blk"))
		f.edit(f.stream("msgs/index.db"), func(index []byte) []byte {
			return withChecksum(testStream, append(index[:len(index)-16], newest[len(newest)-8:]...))
		})
		f.write(f.stream("msgs/thw.db"), []byte{1})
		if hasCrashed {
			f.block(3, 21, 31)
		}

		notice := f.check()
		if isKept := exists(f.stream("msgs/thw.db")); notice != (DamageNotice{}) || isKept == hasCrashed {
			t.Errorf("crashed: %t, list kept: %t, notice: %+v", hasCrashed, isKept, notice)
		}
	}
}
