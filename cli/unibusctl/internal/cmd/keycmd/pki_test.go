package keycmd

import (
	"crypto/rand"
	"crypto/tls"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// While the client CA is being replaced, the file has both CAs. An invite names the one
// that the API shows to the newcomer.
func TestInviteNamesTheCAInUse(t *testing.T) {
	a, _, _ := cmdtest.NewApp()
	a.Clock, a.Rand = time.Now, rand.Reader
	var pairs []*pki.KeyPair
	var both []byte
	for range 2 {
		ca, err := cmdutil.NewIssuer(a).NewCA(pki.ClientCA)
		if err != nil {
			t.Fatal(err)
		}
		pairs = append(pairs, ca)
		both = append(both, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Cert.Raw})...)
	}
	a.Settings.CA = filepath.Join(t.TempDir(), "client-ca.crt")
	if err := os.WriteFile(a.Settings.CA, both, 0o600); err != nil {
		t.Fatal(err)
	}
	for i, ca := range pairs {
		leaf, err := cmdutil.NewIssuer(a).NewLeaf(ca, pki.APILeaf, "n1", []string{"127.0.0.1"})
		if err != nil {
			t.Fatal(err)
		}
		srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_,
				_ = io.WriteString(w, "{}")
		}))
		srv.TLS = &tls.Config{Certificates: []tls.Certificate{{
			Certificate: [][]byte{leaf.Cert.Raw, ca.Cert.Raw},
			PrivateKey:  leaf.Key,
		}}, MinVersion: tls.VersionTLS12}
		srv.StartTLS()
		t.Cleanup(srv.Close)
		a.Settings.APIURL = srv.URL
		if pin, err := cmdutil.CAPin(t.Context(), a); err != nil || pin != join.Fingerprint(ca.Cert) {
			t.Errorf("CA %d: %q, %v", i, pin, err)
		}
	}
}
