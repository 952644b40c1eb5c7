package storecheck

import "testing"

// Missing Raft files are damage, unless the servers have agreed to delete the stream of that very group.
func TestCrashDuringADeletionIsNoDamage(t *testing.T) {
	for name, c := range map[string]struct {
		operation string
		isDamage  bool
	}{
		"deleted":                   {"\x02" + `{"group":{"name":"` + testGroup + `"}}`, false},
		"an earlier one is deleted": {"\x02" + `{"group":{"name":"S-R3F-earlier"}}`, true},
		"created":                   {"\x00" + `{"group":{"name":"` + testGroup + `"}}`, true},
	} {
		f := newFixture(t, "")
		f.check()
		f.write(f.raft("../"+MetaGroup+"/msgs/1.blk"), encodeLog(MetaGroup, 1, [][]byte{[]byte(c.operation)}))
		f.remove(f.raft(""))
		for range 2 {
			if n := f.check(); (n != DamageNotice{}) != c.isDamage {
				t.Errorf("%s: %+v", name, n)
			}
		}
	}
}
