package accounts

import (
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// doctor names a stream with the libraries' default of one replica, until the user follows either part of its advice.
func TestSingleReplicasAreReportedUntilAccepted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	l.run(0, "account add stats --single-replicas", "single-replicas=on")
	js := l.connectShop()
	createStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 1)
	l.run(0, "doctor", "no stream has only one replica")

	createStream(t, js, jetstream.StreamConfig{Name: "CACHE"}, 1)
	l.run(1, "doctor", "which have one replica: CACHE", "unibusctl account set shop --single-replicas")
	l.run(0, "cluster gate")

	l.run(0, "account set shop --single-replicas")
	l.run(0, "account set shop --streams 30", "single-replicas=on")
	l.run(0, "account show shop", "accepts streams with one replica")
	l.run(0, "doctor", "there is no complete backup yet")

	l.run(0, "account set shop --single-replicas=false")
	l.run(1, "doctor", "which have one replica: CACHE")
	_, err := js.UpdateStream(t.Context(), jetstream.StreamConfig{Name: "CACHE", Replicas: 3})
	noError(t, err)
	l.run(0, "cluster wait")
	l.run(0, "doctor")
}

// A backup protects a stream with one replica only if it isn't on the same node.
func TestSingleReplicaNeedsABackupOnAnotherNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "single-replicas=on", cluster.Options{})
	owner := nodeNumber(createStream(t, w.jetStream(1), jetstream.StreamConfig{Name: "SINGLE"}, 5))
	backups := &team.StateBackup{World: w.World, WorkDir: t.TempDir()}
	backups.KeyFile = filepath.Join(backups.WorkDir, "backup.key")
	w.admin("backup", "key", "--out", backups.KeyFile)
	backups.Declare(t, "" /* no upload */)

	backups.RunJob(t, owner, "full", 0, "")
	w.waitForOutput(1, "doctor", "no other node or off-site storage has a recent backup", "shop/SINGLE")
	backups.RunJob(t, owner%3+1, "full", 0, "")
	w.waitForOutput(0, "doctor", "is on another node or off-site")
}
