package leaves

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// A site keeps its files through an access file, new certificates, a new CA, new keys and the restore of the whole cluster. A
// revoke still ends its links afterwards.
func TestSiteOutlastsMaintenance(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startLocal(t)
	c.run(0, "account add shop --leaves --yes", "")
	dir := t.TempDir()
	siteDir := filepath.Join(dir, "site")
	c.run(0, "token create site --account shop --leaf --out "+siteDir, "")
	clientToken := tokenPattern.FindString(c.run(0, "token create office --account shop", ""))
	site := external.StartSite(t, filepath.Join(c.Bin, "nats-server"), siteDir)
	_, err := site.Connect().Subscribe("ping", func(m *nats.Msg) { _ = m.Respond(nil) })
	must(t, err)
	wantSiteWorks := func(after string) {
		t.Helper()
		c.run(0, "conn kick site --yes", "") // an open link would not show whether its login still works
		cluster.WaitFor(t, patience, "the site's response after "+after, func() error { return c.ping(clientToken) })
	}

	accessFile := filepath.Join(dir, "access.yaml")
	must(t, os.WriteFile(accessFile, []byte(c.run(0, "access export --quiet", "")), 0o600))
	c.run(0, "apply --strict --yes "+accessFile, "")
	wantSiteWorks("export and apply")

	c.run(0, "pki renew --all --yes", "")
	wantSiteWorks("new certificates")

	const rotate = "pki rotate-ca --authority client --yes"
	c.run(2, rotate+" --clients-ready", "none is under way")
	c.run(3, rotate, "reload nats-server: site (")
	c.run(3, rotate, "--clients-ready") // --yes never skips the pause
	bothCAs, err := os.ReadFile(c.Describe().CA)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(siteDir, "ca.crt"), bothCAs, 0o600))
	site.Signal(syscall.SIGHUP)
	c.run(0, rotate+" --clients-ready", "Replaced the client CA")
	wantSiteWorks("a new CA")

	c.run(2, "config rotate all --yes", "one stage at a time")
	for _, stage := range []string{"trust", "issue", "retire"} {
		c.run(0, fmt.Sprintf("config rotate all --stage %s --secrets %s/secrets --pki %[2]s/pki --inventory %[2]s/nodes.env --yes", stage, c.Dir), "")
		c.Must(0, "up")
		wantSiteWorks("stage " + stage + " of new keys")
	}

	c.loseAndRestore(dir)
	wantSiteWorks("a restore")

	links := c.linkEverywhere(tokenIn(siteDir))
	c.run(0, "user revoke site --yes", "")
	wantEnded(t, "a revoke", links...)
}

func (c localCluster) ping(token string) error {
	nc, err := nats.Connect(c.Describe().NATSURLs[0], nats.RootCAs(c.Describe().CA), nats.Token(token))
	if err != nil {
		return err
	}
	defer nc.Close()
	_, err = nc.Request("ping", nil, time.Second)
	return err
}

// loseAndRestore makes a backup in dir, deletes the directories of all nodes, and restores the backup.
func (c localCluster) loseAndRestore(dir string) {
	key := filepath.Join(dir, "backup.key")
	backup := filepath.Join(dir, "local.backup")
	c.run(0, "backup key --out "+key, "")
	c.run(0, fmt.Sprintf("--direct backup create --out %s --recipients-file %s.pub", backup, key), "")
	c.Must(0, "down")
	for _, node := range []string{"n1", "n2", "n3"} {
		must(c.T, os.RemoveAll(filepath.Join(c.Dir, node)))
	}
	c.Must(0, "up", "--no-admin")
	c.run(0, fmt.Sprintf("--direct restore %s --age-identity %s --revoked none --revive-tokens all --yes", backup, key), "")
}
