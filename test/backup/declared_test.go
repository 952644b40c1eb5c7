package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A missing backup is noticed, whether a timer of the operator's or the inventory schedules it, and changes no exit code of status
// or cluster check. test/fleet/backups.sh has the units and the way from the inventory to the nodes.
func TestMissingBackupIsNoticed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := newBackupSite(t, cluster.Options{})
	statusSays := func(words string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, "status to say "+words, func() error {
			if r := s.CLI("status"); r.Code != 0 || !strings.Contains(r.Stderr, words) {
				return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
			}
			return nil
		})
	}
	timer := func(more ...string) {
		t.Helper()
		s.Want(t, 0, "wrote", append([]string{
			"backup", "create", "--membership-seed", s.Seed("membership-ctrl"), "--dir", t.TempDir(), "--recipients-file", s.KeyFile + ".pub",
		}, more...)...)
	}
	statusSays("No backups are scheduled")

	timer("--without-messages")
	statusSays("There is no complete backup yet")
	s.Want(t, 0, "without messages", "audit", "list", "--action", "backup.create", "--json")
	timer("--every", "1s") // and then its node is replaced
	cluster.WaitFor(t, time.Minute, "all nodes to miss the next backup", func() error {
		if late := s.Metric(cluster.Membership, `unibus_backup_problem{kind="late"}`); late != 3 {
			return fmt.Errorf("%v do", late)
		}
		return nil
	})
	statusSays("a complete backup is overdue")
	s.Want(t, 0, "OK", "cluster", "check")
	s.Want(t, 1, "a complete backup is overdue", "doctor")
	timer("--every", "0")
	statusSays("No backups are scheduled")

	s.Declare(t, "echo no such bucket; exit 1")
	s.RunJob(t, 1, "full", 3, "no such bucket")
	statusSays("the last backup on n1 has not left the site")
	second := t.TempDir()
	toSecond := fmt.Sprintf(`head -c "$UNIBUS_BACKUP_BYTES" >'%s'/"$UNIBUS_BACKUP_NAME"`, second)
	s.Declare(t, toSecond)
	s.RunJob(t, 1, "full", 0, "-n1.backup")
	statusSays("nothing was read back")

	// The operator's own timer and the declared one each get every change.
	s.RunTimer(t, 1, true)
	s.RunJob(t, 1, "state", 0, "accepted backup")
	s.RunJob(t, 1, "state", 0, "nothing has changed")
	s.Want(t, 0, "", "room", "create", "ops")
	s.RunJob(t, 1, "state", 0, "accepted backup")
	s.RunTimer(t, 1, true)

	// Nor does a node with a former command take a change from the present one.
	s.Want(t, 0, "", "room", "create", "dev")
	s.Declare(t, "cat >/dev/null")
	s.RunJob(t, 2, "state", 0, "accepted backup")
	s.Declare(t, toSecond)
	s.RunJob(t, 1, "state", 0, "accepted backup")
	s.Want(t, 0, "five minutes old is copied", "doctor")

	// A changed inventory leaves the site by itself.
	if err := os.WriteFile(filepath.Join(s.WorkDir, "applied.json"), []byte(`{"version":1,"nodes_env":"STORAGE_GB=32","items":{},"history":[{"revision":1}]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	s.RunJob(t, 1, "state", 0, "accepted backup")
	s.offsite = second
	s.Want(t, 0, "applied 2", "backup", "verify", s.newestBackup(t), "--signer", s.signer, "--age-identity", s.KeyFile)

	s.Undeclare(t)
	statusSays("No backups are scheduled")
}
