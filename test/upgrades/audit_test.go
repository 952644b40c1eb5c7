package upgrades

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// wantNoNewExports checks that the servers lack the exports from which stream edits are audited, which the linter of rc.8 rejects.
func wantNoNewExports(w team.GrantWorld) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		accounts, err := os.ReadFile(filepath.Join(w.Etc(i), "nats", "conf.d", "accounts.conf"))
		if err != nil || strings.Contains(string(accounts), "_INBOX_membership.calls") {
			w.T.Errorf("%s exports more JetStream calls than rc.8 does: %v", w.Node(i), err)
		}
	}
}

// wantEditAudited changes a new stream in the account shop, and waits for the audit entry.
func wantEditAudited(w team.GrantWorld, token string) {
	w.T.Helper()
	nc, err := w.Dial(1, nats.Token(token))
	team.NoError(w.T, err)
	defer nc.Close()
	for _, limit := range []int64{2, 1} {
		_, err := stream.JetStream(nc).CreateOrUpdateStream(w.T.Context(), jetstream.StreamConfig{Name: "EDITED", MaxMsgs: limit})
		team.NoError(w.T, err)
	}

	cluster.WaitFor(w.T, time.Minute, "the edit in the audit log", func() error {
		if out := w.Want(0, "audit list --action stream.update --json"); !strings.Contains(out, "max_msgs 2 to 1") {
			return errors.New(out)
		}
		return nil
	})
}

// wantReleaseRestoresNewBackup checks that the release in the directory old, to which an operator may roll back, can restore what this
// build backs up at level 12.
func wantReleaseRestoresNewBackup(w team.GrantWorld, old string) {
	w.T.Helper()
	key, file := filepath.Join(w.T.TempDir(), "key"), filepath.Join(w.T.TempDir(), "backup")
	w.Want(0, "backup key --out "+key)
	w.Want(0, "--direct backup create --out "+file+" --recipients-file "+key+".pub", "audit_log")

	current := w.Bin
	w.Bin = old
	defer func() { w.Bin = current }()
	w.Want(0, "backup drill "+file+" --age-identity "+key+" --nats-server "+filepath.Join(current, "nats-server"), "the restore worked")
}
