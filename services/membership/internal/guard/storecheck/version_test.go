package storecheck

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// After an untested server has run, the check resumes before the first start of a tested one, and only then.
func TestCheckResumesForATestedServer(t *testing.T) {
	for installed, want := range map[string]int{"2.16.0": 0, "2.15.9": 1} {
		f := newFixture(t, "")
		f.write(f.raft("tav.idx"), []byte("another layout"))
		s := f.open()
		f.must(WriteOrders(OrdersPath(s.reportPath), Orders{ServerVersion: "2.16.0"}))
		s.ServerBinary = filepath.Join(t.TempDir(), "nats-server")
		f.must(os.WriteFile(s.ServerBinary, []byte("#!/bin/sh\necho nats-server: v"+installed+"\n"), 0o700))
		if found, err := s.Check(t.Context(), time.Minute); err != nil || len(found) != want {
			t.Errorf("with %s installed: %+v, %v", installed, found, err)
		}
	}
}
