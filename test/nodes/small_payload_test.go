package nodes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// If a cluster runs with a max_payload that is too low for a file or a record, the write fails with an error that no
// client retries.
func TestOversizedWritesFailPermanently(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Edit: func(l *cluster.Layout) error {
		for node := 1; node <= 3; node++ {
			if err := os.WriteFile(filepath.Join(l.Etc(node), "nats", "conf.d", "local.conf"), []byte("max_payload: 65536\n"), 0o600); err != nil {
				return err
			}
		}
		return nil
	}})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})

	file := filepath.Join(t.TempDir(), "file")
	for _, size := range []int{200_000, 20 << 20} {
		team.NoError(t, os.WriteFile(file, make([]byte, size), 0o600))
		result := w.CLI("room", "put", "ops", file)
		t.Log(result.Stderr)
		if result.Code != 1 || strings.Count(result.Stderr, "max_payload is only") != 1 {
			t.Errorf("an upload of %d bytes: exit %d, want 1 and the cause: %s", size, result.Code, result.Stderr)
		}
	}

	team.NoError(t, os.WriteFile(file, make([]byte, 1000), 0o600))
	w.MustRun(t, "room", "put", "ops", file)

	err := w.Store.Add(t.Context(), stream.RoomKeys, stream.Record{Key: "large", Value: make([]byte, 100_000)})
	if bus.CodeOf(err) != bus.Invalid {
		t.Errorf("a large record: %v, want the code %s", err, bus.Invalid)
	}
}
