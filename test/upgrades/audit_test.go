package upgrades

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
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

// tryOwnersAudit checks that at level 12 nobody can become an owner, and only the entries about streams name an account. The
// returned function checks that after the upgrade an owner can act and read about it, and that the release in the directory old
// can still verify the log.
func tryOwnersAudit(w team.GrantWorld, old string) (checkFinished func()) {
	w.T.Helper()
	ctx, owner := w.T.Context(), w.SDK(w.T, w.RegisterViaAPI(w.T, "shop-lead", bus.Member))
	w.Want(1, "account grant shop shop-lead --owner --yes", "cluster rollout finish")
	changes, _, err := w.SDK(w.T, w.Admin).Audit(ctx, bus.AuditQuery{Access: true, Account: "shop", Newest: true})
	team.NoError(w.T, err)
	if len(changes) == 0 || slices.ContainsFunc(changes, func(r bus.AuditRecord) bool { return r.Account != "" }) {
		w.T.Errorf("the access changes at level 12 are %+v", changes)
	}
	wantReleaseVerifiesAudit(w, old)

	return func() {
		w.T.Helper()
		w.Want(0, "account grant shop shop-lead --owner --yes")
		_, err := owner.CreateService(ctx, "shop", "shop-audited", bus.GrantChange{})
		team.NoError(w.T, err)
		created, err := owner.CreateLoginToken(ctx, "shop-audited", bus.NewLoginToken{Account: "shop"})
		team.NoError(w.T, err)

		cluster.WaitFor(w.T, time.Minute, "only the owner's token in their audit log", func() error {
			entries, _, err := owner.Audit(ctx, bus.AuditQuery{Account: "shop", Action: "token.*"})
			if err == nil && (len(entries) != 1 || !strings.Contains(entries[0].Detail, created.ID) || entries[0].From != "") {
				return fmt.Errorf("it has %+v", entries)
			}
			return err
		})

		wantReleaseVerifiesAudit(w, old)
	}
}

// wantReleaseVerifiesAudit checks the whole audit log with the code of the release in the directory old.
func wantReleaseVerifiesAudit(w team.GrantWorld, old string) {
	w.T.Helper()
	defer func(current string) { w.Bin = current }(w.Bin)
	w.Bin = old

	file := filepath.Join(w.T.TempDir(), "audit.jsonl")
	w.Want(0, "audit export --once "+file)
	w.Want(0, "audit verify --signer "+team.PublicKey(w.T, filepath.Join(w.Secrets(), "membership-ctrl.nk"))+" "+file)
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
