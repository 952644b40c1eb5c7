package lint

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// A new key is refused under each of its names. One that the server runs with, or that has encrypted a store, is a warning.
func TestEncryptionKeyIsRefusedUnlessInUse(t *testing.T) {
	base := newFixture(t)
	plain := base.render(t)
	for _, setting := range []string{"key: hunter2", "EK = hunter2", `"encryption_key": hunter2`, "tpm {keys_file: hunter2}"} {
		node := &fixture{t: t, dir: t.TempDir()}
		state := t.TempDir()
		files := must(nodeconf.Node{
			Inventory: base.inventory(), Name: "n1", Secrets: base.file("secrets"), PKI: pki.Dir(base.file("pki")), Etc: node.dir, State: state,
		}.Files())(t)
		must(remote.Install(files, node.dir))(t)
		node.appendToFile(nodeconf.JetStreamConf, setting+"\n")
		want := func(when, against string, severity diag.Severity) {
			t.Helper()
			l := &linter{dir: node.dir, now: base.now}
			l.check(against)
			if got := formatFindings(l); l.findings.Worst() != severity || !strings.Contains(got, "encryption key") || strings.Contains(got, "hunter2") {
				t.Errorf("%s, %s: want %s:\n%s", setting, when, severity, got)
			}
		}
		store := func(file string) {
			if err := os.CopyFS(filepath.Join(state, "jetstream"), fstest.MapFS{"jetstream/CTRL/streams/S/" + file: {}}); err != nil {
				t.Fatal(err)
			}
		}
		want("without a store", "", diag.Critical)
		want("against a server without it", plain.dir, diag.Critical)
		want("against a server with it", node.dir, diag.Warning)
		store("meta.inf")
		want("with a plain store", "", diag.Critical)
		store("meta.key")
		want("with an encrypted store", "", diag.Warning)

		if !NamesEncryptionKey([]byte("jetstream {"+setting+"}")) || NamesEncryptionKey([]byte("# "+setting+"\nkey_file: x")) {
			t.Errorf("%s is misread in a text", setting)
		}
	}
}

// A list of certificates is refused for what it is, and not as a port without TLS.
func TestListOfCertificatesHasItsOwnReason(t *testing.T) {
	node := newFixture(t).render(t)
	node.replaceInFile(mainConf, "cert_file: $SERVER_CERT\n  key_file:  $SERVER_KEY", "certs: [{cert_file: $SERVER_CERT, key_file: $SERVER_KEY}]")
	if got := formatFindings(node.check(true)); strings.Count(got, "tls.certs is set") != 1 || strings.Contains(got, "without encryption") {
		t.Error(got)
	}
}
