package accounts

import (
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// The advisories that a copy's own requests cause do not stop it. A program's message among them does.
func TestStreamOfAdvisoriesMoves(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := startBackupSite(t, "pure", "mixed")
	move := func(account string, subjects ...string) copySite {
		s := startCopySite(t, site, account, filepath.Join(site.Bin, "nats-server"), 1)
		s.create(jetstream.StreamConfig{Name: "EVENTS", Subjects: subjects})
		s.migrate("copy", 0)
		s.migrate("copy --final", 0, "goes on storing messages of its own")
		s.migrate("check", 0, "of its own")
		s.migrate("copy --final", 0)
		return s
	}
	move("pure", "$JS.EVENT.ADVISORY.>")
	s := move("mixed", "$JS.EVENT.ADVISORY.>", "orders")
	s.publish(s.old, "orders")
	s.migrate("check", 1, "since the copy, it has stored")
}
