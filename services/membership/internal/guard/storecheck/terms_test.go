package storecheck

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

func termAndVote(term uint64, vote string) []byte {
	return append(littleEndian.AppendUint64(nil, term), vote...)
}

// Only terms that no other node has seen are taken back, together with the vote that belonged to the old term.
func TestTermsAreRestored(t *testing.T) {
	raised := termAndVote(9, "thisnode")
	for name, test := range map[string]struct {
		before []byte // nil if there is no file
		during func(f *fixture)
		want   []byte
	}{
		"a lost election": {before: termAndVote(7, "another1"), want: termAndVote(7, "another1")},
		"a new group": {during: func(f *fixture) {
			f.must(os.RemoveAll(f.raft("msgs")))
			f.must(os.RemoveAll(f.raft("snapshots")))
		}},
		"a won election": {before: termAndVote(6, ""), want: raised}, // the log has entries of term 7
		"a swapped store": {before: termAndVote(7, ""), want: raised, during: func(f *fixture) {
			store := filepath.Join(f.dir, "jetstream")
			f.must(os.Rename(store, store+".old"))
			f.must(os.CopyFS(store, os.DirFS(store+".old")))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "")
			metaTerm := f.raft(filepath.Join("..", MetaGroup, termFile))
			f.write(metaTerm, termAndVote(7, ""))
			f.must(os.Remove(f.raft(termFile)))
			if test.before != nil {
				f.write(f.raft(termFile), test.before)
			}

			restore, release, err := f.open().SaveTerms(t.Context())
			f.must(err)
			defer release()
			f.write(f.raft(termFile), raised)
			f.write(metaTerm, raised)
			if test.during != nil {
				test.during(f)
			}
			err = restore()

			if got, _ := os.ReadFile(f.raft(termFile)); !bytes.Equal(got, test.want) {
				t.Errorf("the term file has %q, want %q (%v)", got, test.want, err)
			}
			if !bytes.Equal(f.read(metaTerm), raised) {
				t.Error("the term of the metadata was lowered")
			}
		})
	}
}
