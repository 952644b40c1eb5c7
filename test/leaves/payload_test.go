package leaves

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The command that raises max_payload names the linked sites. After following its advice, a site receives larger messages.
func TestRaisingMaxPayloadNamesSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startLocal(t)
	dir := t.TempDir()
	siteDir, tokenFile := filepath.Join(dir, "store7"), filepath.Join(dir, "token")
	c.run(0, "account add shop --leaves --yes", "")
	c.run(0, "token create store7 --account shop --leaf --out "+siteDir, "")
	c.run(0, "token create app --account shop --out "+tokenFile, "")
	site := external.StartSite(t, filepath.Join(c.Bin, "nats-server"), siteDir)
	site.WaitForLink()

	must(t, os.WriteFile(filepath.Join(c.Dir, "nats.conf"), []byte("max_payload: 4MB\n"), 0o600))
	c.run(0, "local up", "set max_payload: 4194304 in link.conf and reload the server at 1 site: store7")
	if out := c.run(0, "local up", ""); strings.Contains(out, "store7") {
		t.Errorf("the site is named although nothing has changed:\n%s", out)
	}

	external.EditSiteFile(t, siteDir, "link.conf", "max_payload: 1048576", "max_payload: 4194304")
	site.Signal(syscall.SIGHUP)

	token, err := os.ReadFile(tokenFile)
	must(t, err)
	app, err := nats.Connect(c.Describe().NATSURLs[0], nats.RootCAs(c.Describe().CA), nats.Token(strings.TrimSpace(string(token))))
	must(t, err)
	defer app.Close()
	_, err = site.Connect().Subscribe("catalog", func(m *nats.Msg) { _ = m.Respond(nil) })
	must(t, err)
	cluster.WaitFor(t, time.Minute, "the site to answer a message of 2 MB", func() error {
		_, err := app.Request("catalog", make([]byte, 2_000_000), 5*time.Second)
		return err
	})
}
