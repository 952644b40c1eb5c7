package upgrades

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Today's programs use the files that a release has written. They run the cluster in its directory. After the loss of that
// directory, they bring the cluster back from the release's recovery file and backups alone. TestFleetRecoversWithFilesOfRelease does
// the same on three machines.
func TestFilesOfReleases(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	// Earlier releases have no recovery file.
	for commit, needsConversion := range map[string]bool{
		cluster.Release10b: true, cluster.Release11: true, cluster.Release12: false, cluster.Release12b: false,
	} {
		t.Run(commit, func(t *testing.T) {
			o := localOperator{cluster.NewLocalRunner(t)}
			today := o.Bin
			o.Bin = cluster.Released(t, commit)
			o.fillCluster()
			o.writeBackupsAndRecoveryFile()

			o.Bin = today
			if needsConversion {
				o.want("unibusctl local down", "")
				o.wantFailure("unibusctl local up", "cluster convert")
				o.want("unibusctl --direct cluster convert --yes", "")
			}
			o.want("unibusctl local up", "")
			o.wantContents()
			o.want("unibusctl account add stats --yes && unibusctl share add shop stats --subjects 'orders.>' --yes", "")
			o.want(`unibusctl recovery verify recovery.age --age-identity safe.key --inventory "$dir/nodes.env"`, "has the current keys")
			o.want(`unibusctl backup verify copies/full.backup --age-identity "$dir/secrets/backup.key"`, "stream ORDERS: 20 messages, 1 consumer")

			o.loseAndRecover()
			o.wantContents()
		})
	}
}

// localOperator runs the commands of a local cluster's admin, with the programs in Bin.
type localOperator struct{ *cluster.LocalRunner }

// run runs lines of a shell in the admin's home. There, $dir is the cluster's directory, and program is the stock nats CLI with the
// login token of the account shop.
func (o localOperator) run(lines string) (string, error) {
	const prelude = `dir=$UNIBUS_RUN_DIR
		program() {
			nats --no-context --server "$(. "$dir/env"; echo "$UNIBUS_NATS_URL")" --tlsca "$dir/pki/client-ca.crt" \
				--token "$(cat billing.token)" --timeout 20s "$@"
		}
		`
	path := strings.Join([]string{o.Bin, filepath.Dir(cluster.NatsCLI(o.T)), os.Getenv("PATH")}, string(filepath.ListSeparator))
	cmd := exec.CommandContext(o.T.Context(), "sh", "-ec", prelude+lines)
	cmd.Dir = o.Home
	cmd.Env = append([]string{"XDG_CONFIG_HOME=" + filepath.Join(o.Home, ".config")}, o.Env...)
	cmd.Env = append(cmd.Env, "PATH="+path)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// want runs lines that must succeed, and print these words.
func (o localOperator) want(lines, words string) {
	o.T.Helper()
	if out, err := o.run(lines); err != nil || !strings.Contains(out, words) {
		o.T.Fatalf("%s: %v, want %q:\n%s", lines, err, words, out)
	}
}

func (o localOperator) fillCluster() {
	o.T.Helper()
	o.want(`unibusctl local up
		unibusctl room create ops --durable
		unibusctl room create vault --durable --encrypted
		unibusctl pub ops 'in the clear'
		unibusctl pub vault 'sealed'
		echo 'a file' >notes.txt
		unibusctl room put ops notes.txt
		for user in carol mallory; do
			unibusctl user add $user "$(unibusctl identity new --out $user.nk | awk '$1 == "nkey" { print $2 }')"
			unibusctl room add ops $user
		done

		unibusctl account add shop --yes
		unibusctl token create billing --account shop --yes >billing.token
		program stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults
		program pub --jetstream orders.new 'order {{Count}}' --count 20
		program consumer add ORDERS billing --pull --defaults
		program consumer next ORDERS billing --count 5
		program kv add prices --replicas 3
		program kv put prices tea 250`, "")
}

// writeBackupsAndRecoveryFile revokes mallory between the full backup and the backup of the state.
func (o localOperator) writeBackupsAndRecoveryFile() {
	o.T.Helper()
	o.want(`mkdir copies
		unibusctl backup key --out safe.key
		unibusctl backup key --out "$dir/secrets/backup.key"
		unibusctl recovery create --inventory "$dir/nodes.env" --recipients-file safe.key.pub --out recovery.age
		unibusctl --direct backup create --out copies/full.backup --recipients-file "$dir/secrets/backup.key.pub"
		unibusctl user revoke mallory --yes
		unibusctl --direct backup state --recipients-file "$dir/secrets/backup.key.pub" --exec 'cat >copies/newest.state'
		cp "$dir/admin.nk" .`, "")
}

func (o localOperator) loseAndRecover() {
	o.T.Helper()
	o.want(`unibusctl local down
		rm -r "$dir"
		unibusctl recovery restore recovery.age --age-identity safe.key --backups copies --handle admin --dir "$dir" --files-only --yes
		cp admin.nk "$dir"
		unibusctl local up --no-admin
		unibusctl --direct restore copies/full.backup --state-backup copies/newest.state --age-identity "$dir/secrets/backup.key" \
			--revoked none --revive-tokens all --yes`, "")
}

// wantContents checks all that fillCluster has stored, and that mallory stays out.
func (o localOperator) wantContents() {
	o.T.Helper()
	for _, check := range []struct{ line, want string }{
		{"unibusctl history ops --identity carol.nk", "in the clear"},
		{"unibusctl history vault", "sealed"},
		{"unibusctl room get ops notes.txt -", "a file"},
		{"! unibusctl history ops --identity mallory.nk && unibusctl user show mallory", "revoked"},
		{"program stream get ORDERS 20", "order 20"},
		{"program consumer info ORDERS billing --json", `"num_pending": 15`},
		{"program kv get prices tea --raw", "250"},
	} {
		o.waitFor(check.line, check.want)
	}
}

// waitFor repeats a command until it succeeds and prints these words.
func (o localOperator) waitFor(command, words string) {
	o.T.Helper()
	cluster.WaitFor(o.T, time.Minute, command, func() error {
		if out, err := o.run(command); err != nil || !strings.Contains(out, words) {
			return fmt.Errorf("want %q: %s%w", words, out, err)
		}
		return nil
	})
}
