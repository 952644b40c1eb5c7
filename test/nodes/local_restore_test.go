package nodes

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A cluster on one machine says that it ignores declared backups, and what it advises instead works.
func TestLocalClusterMakesNoDeclaredBackups(t *testing.T) {
	tier.Long(t)
	r := restoredFleet{cluster.NewLocalRunner(t)}
	r.Must(0, "up")
	r.sh("", "unibusctl backup key --out backup.key")
	const warning = "makes no backups by itself"
	if said := r.sh("", "unibusctl local up 2>&1; unibusctl status 2>&1"); strings.Contains(said, warning) {
		t.Errorf("without a declaration: %s", said)
	}
	r.sh(warning, fmt.Sprintf(`echo "BACKUP_RECIPIENTS=$(cat backup.key.pub)" >>'%s/nodes.env'; unibusctl local up 2>&1`, r.Dir))
	cluster.WaitFor(t, time.Minute, "the warning of status", func() error {
		if said, _ := runShell(r.LocalRunner, "unibusctl status 2>&1"); !strings.Contains(said, warning) {
			return errors.New(said)
		}
		return nil
	})
	r.sh("wrote", "mkdir kept; unibusctl --direct backup create --dir kept --keep 7 --every 24h --recipients-file backup.key.pub")
	r.shFails("--backups DIR", "unibusctl backup list")
	r.sh("full", "unibusctl backup list --backups kept")
}

// A local cluster is restored as recover.md says, with and without a state backup. The admin has their rooms again, even
// if their key was lost. Hosts keep their topics, their invite admits nobody, and nobody's absence is counted from before.
func TestLocalClusterRestore(t *testing.T) {
	tier.Long(t)
	r := restoredFleet{cluster.NewLocalRunner(t)}
	r.Must(0, "up")
	r.sh("", `unibusctl room create fleet --durable
		unibusctl pub fleet --topic cmd.all.update openssl
		unibusctl pub fleet --topic cmd.web-1.run uptime
		unibusctl pub fleet --topic cmd.web-2.run secret
		unibusctl invite create --uses 5 --handles 'web-*' --room fleet --subscribe 'cmd.{handle}.>' --subscribe 'cmd.all.>' \
			--reclaim-after 10s --expire-absent 1h --json >invite.json
		(umask 077; grep -o 'ubi_[0-9a-z_]*' invite.json | head -1 >token)`)
	r.sh("", r.joinLine("one", "web-1"))
	r.sh("openssl", asHost("one", "history fleet"))
	r.waitForPresence("web-1 offline")
	r.sh("", `unibusctl backup key --out backup.key
		unibusctl --direct backup create --out full.backup --recipients-file backup.key.pub
		unibusctl room add fleet web-1 --subscribe 'cmd.{handle}.>'`)
	r.sh("", r.joinLine("two", "web-2"))
	r.sh("", `unibusctl --direct backup state --recipients-file backup.key.pub --exec 'cat >newest.state'`)
	const restore = "unibusctl --direct restore full.backup --age-identity backup.key --revoked none --yes"

	r.loseAllBut("secrets", "pki", "nodes.env", "admin.nk")
	r.CLI(r.Home, 0, "has no users", "local", "up", "--no-admin")
	r.sh("", restore)
	r.Must(0, "up")
	r.checkRestored("openssl uptime", "web-1 offline never")
	r.shFails("", asHost("two", "history fleet"))

	r.loseAllBut("secrets", "pki", "nodes.env")
	r.CLI(r.Home, 0, "has no users", "local", "up", "--no-admin")
	r.sh("", restore+" --state-backup newest.state")
	r.sh("", fmt.Sprintf(`key=$(unibusctl identity new --out %s | grep -o 'U[A-Z2-7]\{55\}' | head -1)
		unibusctl --direct user rotate admin --sign-pub "$key" --yes`, filepath.Join(r.Dir, "admin.nk")))
	r.Must(0, "up")
	r.checkRestored("uptime", "web-2 offline never")
	r.sh("secret", asHost("two", "history fleet"))
}

// A local cluster gets an account's bucket back, and on request the token of its program. The restore names a missing account.
func TestLocalClusterRestoresAnAccount(t *testing.T) {
	tier.Long(t)
	r := restoredFleet{cluster.NewLocalRunner(t)}
	r.Must(0, "up")
	r.sh("", `cp `+filepath.Join(r.Dir, "nodes.env")+` nodes.before
		unibusctl account add shop
		unibusctl account grant shop admin
		unibusctl token create --account shop >token`)
	d := r.Describe()
	kv := fmt.Sprintf(`%s --server %s --tlsca %s --token "$(cat token)" kv `, cluster.NatsCLI(t), d.NATSURLs[0], d.CA)
	r.sh("", kv+"add prices --replicas 3 && "+kv+"put prices tea 250")
	r.sh("1 streams of 1 accounts", `unibusctl backup key --out backup.key
		unibusctl --direct backup create --out full.backup --recipients-file backup.key.pub`)

	r.loseAllBut("secrets", "pki", "admin.nk")
	r.sh("", "cp nodes.before "+filepath.Join(r.Dir, "nodes.env"))
	r.CLI(r.Home, 0, "has no users", "local", "up", "--no-admin")
	const restore = "unibusctl --direct restore full.backup --age-identity backup.key --revoked none --yes --revive-tokens all"
	r.shFails("unibusctl account add", restore)
	r.sh("for account shop is revived", "unibusctl account add shop && "+restore)
	cluster.WaitFor(t, time.Minute, "the value", func() error {
		if out, err := runShell(r.LocalRunner, kv+"get prices tea --raw"); out != "250" {
			return fmt.Errorf("%q: %w", out, err)
		}
		return nil
	})
}

// restoredFleet is a local cluster with hosts, whose homes are directories in the admin's.
type restoredFleet struct{ *cluster.LocalRunner }

// sh runs lines as the admin. They must succeed, and print these words.
func (r restoredFleet) sh(words, lines string) string {
	r.T.Helper()
	out, err := runShell(r.LocalRunner, lines)
	if err != nil || !strings.Contains(out, words) {
		r.T.Fatalf("%s: %v, want %q:\n%s", lines, err, words, out)
	}
	return out
}

func (r restoredFleet) shFails(words, line string) {
	r.T.Helper()
	if out, err := runShell(r.LocalRunner, line); err == nil || !strings.Contains(out, words) {
		r.T.Errorf("%s: %v, want a failure with %q:\n%s", line, err, words, out)
	}
}

func asHost(home, args string) string {
	return fmt.Sprintf(`mkdir -p %[1]s; HOME=$PWD/%[1]s XDG_CONFIG_HOME=$PWD/%[1]s/.config unibusctl %s`, home, args)
}

func (r restoredFleet) joinLine(home, handle string) string {
	d := r.Describe()
	return asHost(home, fmt.Sprintf("join %s --ca %s --invite-file token --handle %s", d.APIURLs[0], d.CA, handle))
}

// loseAllBut stops the cluster, and deletes all other files of its directory.
func (r restoredFleet) loseAllBut(kept ...string) {
	r.T.Helper()
	r.Must(0, "down")
	aside := r.Dir + ".lost"
	err := errors.Join(os.Rename(r.Dir, aside), os.Mkdir(r.Dir, 0o700))
	for _, name := range kept {
		err = errors.Join(err, os.Rename(filepath.Join(aside, name), filepath.Join(r.Dir, name)))
	}
	if err = errors.Join(err, os.RemoveAll(aside)); err != nil {
		r.T.Fatal(err)
	}
}

// waitForPresence waits until a member has this handle and state, followed by "never" if they have not been seen.
func (r restoredFleet) waitForPresence(want string) {
	r.T.Helper()
	cluster.WaitFor(r.T, time.Minute, want, func() error {
		out, err := runShell(r.LocalRunner, "unibusctl room members fleet --presence --json --quiet")
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		var report bus.RoomPresence
		if err := json.Unmarshal([]byte(out), &report); err != nil {
			return err
		}
		for _, m := range report.Members {
			got := fmt.Sprint(m.Handle, " ", m.State)
			if m.LastSeen == nil {
				got += " never"
			}
			if got == want {
				return nil
			}
		}
		return errors.New(out)
	})
}

func (r restoredFleet) checkRestored(hostReads, presence string) {
	r.T.Helper()
	r.waitForPresence(presence)
	r.sh("secret", "unibusctl history fleet")
	history := r.sh("", asHost("one", "history fleet"))
	for _, text := range []string{"openssl", "uptime", "secret"} {
		if strings.Contains(history, text) != strings.Contains(hostReads, text) {
			r.T.Errorf("web-1 may read %s, and reads:\n%s", hostReads, history)
		}
	}
	r.shFails("may not publish", asHost("one", "pub fleet --topic cmd.all.reboot now"))
	r.sh("", r.joinLine("one", "web-1"))
	r.shFails("not accepted", r.joinLine("new", "web-3"))
	r.shFails("not accepted", r.joinLine("thief", "web-1"))
	r.sh("", asHost("one", "whoami"))
}
