package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

var testStartTime = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const day = 24 * time.Hour

// fixture is a PKI directory with an inventory of two nodes and a clock.
type fixture struct {
	t         *testing.T
	dir       Dir
	inventory string
	now       time.Time
}

const inventoryText = `UNIBUS_CLUSTER=unibus
ROUTE_NETWORK=private
NODE_1="n1 public=bus1.acme.test private=10.0.0.1 also=bus1.lan"
NODE_2="n2 public=198.18.0.2 private=fd00::2"
`

func newFixture(t *testing.T) *fixture {
	t.Helper()
	root := t.TempDir()
	f := &fixture{t: t, dir: Dir(filepath.Join(root, "pki")), inventory: filepath.Join(root, "nodes.env"), now: testStartTime}
	f.write(f.inventory, []byte(inventoryText), 0o644)
	return f
}

// newIssuedFixture returns a fixture with both CAs and the certificates of both nodes.
func newIssuedFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.requireNoError(f.init(false))
	must(f.issue(false))(f.t)
	return f
}

func (f *fixture) init(force bool) error { return f.dir.Init(f.issuer(), nil, force) }

// issue makes the certificates of all nodes, or of the named ones.
func (f *fixture) issue(force bool, only ...string) ([]IssueResult, error) {
	f.t.Helper()
	to := slices.DeleteFunc(f.nodes(), func(n inventory.Node) bool { return len(only) > 0 && !slices.Contains(only, n.Name) })
	done, _, err := f.dir.Issue(f.issuer(), f.inventory, to, force)
	return done, err
}

// verifyDir returns the severity and the report on dir. inv may be nil.
func (f *fixture) verifyDir(dir string, inv *inventory.Inventory) (int, string) {
	r := Verify(Dir(dir), inv, f.now)
	var out strings.Builder
	for _, finding := range r.Findings {
		fmt.Fprintf(&out, "%s: %s: %s\n", finding.File, finding.Problem, finding.Fix)
	}
	fmt.Fprintf(&out, "%s - %d files checked", r.Findings.Worst(), r.Files)
	return int(r.Findings.Worst()), out.String()
}

func (f *fixture) verify() (int, string) {
	f.t.Helper()
	return f.verifyDir(string(f.dir), must(inventory.Read(f.inventory))(f.t))
}

// requireNoFindings fails the test if the directory has findings.
func (f *fixture) requireNoFindings() {
	f.t.Helper()
	if code, out := f.verify(); code != 0 {
		f.t.Errorf("%s", out)
	}
}

func (f *fixture) issuer() Issuer { return Issuer{Now: f.now, Rand: rand.Reader} }

// ca reads a CA from the disk.
func (f *fixture) ca(role CA) *KeyPair {
	f.t.Helper()
	return &KeyPair{Cert: f.cert(f.dir.CACert(role)), Key: must(readKey(f.dir.CAKey(role)))(f.t)}
}

func (f *fixture) cert(path string) *x509.Certificate {
	f.t.Helper()
	return must(ReadCert(path))(f.t)
}

// writePair replaces a certificate and its key on the disk.
func (f *fixture) writePair(p *KeyPair, certPath, keyPath string) {
	f.t.Helper()
	if err := p.write(certPath, keyPath, true); err != nil {
		f.t.Fatal(err)
	}
}

// replaceLeaf replaces n1's certificate for role with one that ca has signed for the role named by as.
func (f *fixture) replaceLeaf(ca CA, as, role LeafRole, name string, names []string) {
	f.t.Helper()
	pair := must(f.issuer().NewLeaf(f.ca(ca), as, name, names))(f.t)
	f.writePair(pair, f.dir.Node("n1").Cert(role), f.dir.Node("n1").Key(role))
}

func (f *fixture) write(path string, data []byte, mode os.FileMode) {
	f.t.Helper()
	if err := os.WriteFile(path, data, mode); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) copy(from, to string) {
	f.t.Helper()
	f.write(to, must(os.ReadFile(from))(f.t), 0o600)
}

func (f *fixture) requireNoError(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func must[T any](v T, err error) func(t *testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// n1Names returns the names of n1 in inventoryText.
func n1Names() []string {
	return []string{"bus1.acme.test", "10.0.0.1", "bus1.lan", "n1", "localhost", "127.0.0.1", "::1"}
}

func TestAuthorities(t *testing.T) {
	f := newFixture(t)
	f.requireNoError(f.init(false))
	serials := map[string]bool{}
	for _, role := range CAs() {
		cert := f.cert(f.dir.CACert(role))
		if key, ok := cert.PublicKey.(*ecdsa.PublicKey); !ok || key.Curve != elliptic.P256() {
			t.Errorf("%s: key %T, want P-256", role, cert.PublicKey)
		}
		if !cert.IsCA || !cert.MaxPathLenZero || cert.MaxPathLen != 0 {
			t.Errorf("%s: CA %v, path length %d", role, cert.IsCA, cert.MaxPathLen)
		}
		if got := cert.NotAfter.Sub(cert.NotBefore); got != 3650*day {
			t.Errorf("%s lives %v", role, got)
		}
		if got := f.now.Sub(cert.NotBefore); got != 5*time.Minute {
			t.Errorf("%s: backdated by %v", role, got)
		}
		// A serial has 128 random bits. One with fewer than 64 occurs once in 2^64.
		if n := cert.SerialNumber.BitLen(); n > 128 || n < 64 {
			t.Errorf("%s: serial of %d bits", role, n)
		}
		serials[cert.SerialNumber.String()] = true
		wantMode(t, f.dir.CAKey(role), 0o600)
	}
	if len(serials) != 2 {
		t.Error("both authorities have one serial")
	}
	wantMode(t, string(f.dir), 0o700)
	if samePublicKey(f.cert(f.dir.CACert(ClientCA)).PublicKey, f.cert(f.dir.CACert(ClusterCA)).PublicKey) {
		t.Error("both authorities have one key")
	}
}

func wantMode(t *testing.T, path string, want os.FileMode) {
	t.Helper()
	if got := must(os.Stat(path))(t).Mode().Perm(); got != want {
		t.Errorf("%s has mode %04o, want %04o", path, got, want)
	}
}

// The verifier of nats-server accepts each leaf for its purpose, and for no other.
func TestLeafIsValidOnlyForItsPurpose(t *testing.T) {
	f := newIssuedFixture(t)
	serverAuth, clientAuth := x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	for _, test := range []struct {
		role       LeafRole
		trust      CA
		as         x509.ExtKeyUsage
		acceptable bool
	}{
		{ServerLeaf, ClientCA, serverAuth, true},
		{ServerLeaf, ClientCA, clientAuth, false},
		{ServerLeaf, ClusterCA, serverAuth, false},
		{ServerLeaf, ClusterCA, clientAuth, false},
		{APILeaf, ClientCA, serverAuth, true},
		{APILeaf, ClientCA, clientAuth, false},
		{APILeaf, ClusterCA, clientAuth, false},
		{RouteLeaf, ClusterCA, serverAuth, true},
		{RouteLeaf, ClusterCA, clientAuth, true},
		{RouteLeaf, ClientCA, serverAuth, false},
		{RouteLeaf, ClientCA, clientAuth, false},
	} {
		cert := f.cert(f.dir.Node("n1").Cert(test.role))
		err := verifyAs(cert, f.cert(f.dir.CACert(test.trust)), test.as, f.now)
		if (err == nil) != test.acceptable {
			t.Errorf("%s leaf, trust in %s, usage %v: %v", test.role, test.trust, test.as, err)
		}
		if life := cert.NotAfter.Sub(cert.NotBefore); life != 397*day {
			t.Errorf("%s lives %v", test.role, life)
		}
		for _, name := range n1Names() {
			if err := cert.VerifyHostname(name); err != nil {
				t.Errorf("%s: %v", test.role, err)
			}
		}
		if err := cert.VerifyHostname("10.0.0.2"); err == nil {
			t.Errorf("%s of n1 also names n2", test.role)
		}
	}
}

func verifyAs(cert, ca *x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err := cert.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}})
	return err
}

// A certificate that the client CA has signed for both purposes opens no route, even
// if a node trusts the client CA on routes by mistake.
func TestClientCACannotSignForRoutes(t *testing.T) {
	f := newIssuedFixture(t)
	forged := must(f.issuer().NewLeaf(f.ca(ClientCA), RouteLeaf, "n1", n1Names()))(t)
	if !slices.Contains(forged.Cert.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		t.Fatal("the forged leaf does not even ask for clientAuth")
	}
	if err := verifyAs(forged.Cert, f.ca(ClientCA).Cert, x509.ExtKeyUsageClientAuth, f.now); err == nil {
		t.Error("a leaf of the client CA passes as a route's")
	}
	if err := verifyAs(forged.Cert, f.ca(ClientCA).Cert, x509.ExtKeyUsageServerAuth, f.now); err != nil {
		t.Errorf("the control failed: %v", err)
	}
}

// A leaf never outlives the authority that signed it.
func TestLeafExpiresWithItsCA(t *testing.T) {
	f := newFixture(t)
	f.requireNoError(f.init(false))
	f.now = testStartTime.Add(3600 * day)
	must(f.issue(false))(f.t)
	ca, leaf := f.cert(f.dir.CACert(ClientCA)), f.cert(f.dir.Node("n1").Cert(ServerLeaf))
	if !leaf.NotAfter.Equal(ca.NotAfter) {
		t.Errorf("leaf until %v, authority until %v", leaf.NotAfter, ca.NotAfter)
	}
}

func TestVerify(t *testing.T) {
	path := func(parts ...string) string { return filepath.Join(parts...) }
	for _, test := range []struct {
		name  string
		plant func(f *fixture)
		code  int
		want  string // in the output; PKI stands for the directory
	}{
		{"nothing wrong", func(*fixture) {}, 0, "ok - 16 files checked"},
		{
			"client CA under the cluster CA's name",
			func(f *fixture) { f.copy(f.dir.CACert(ClientCA), f.dir.CACert(ClusterCA)) },
			2, "PKI/cluster-ca.crt: holds the client CA",
		},
		{
			"cluster CA under the client CA's name",
			func(f *fixture) { f.copy(f.dir.CACert(ClusterCA), f.dir.CACert(ClientCA)) },
			2, "PKI/client-ca.crt: holds the cluster-route CA",
		},
		{
			"a bundle of both",
			func(f *fixture) {
				both := append(must(os.ReadFile(f.dir.CACert(ClusterCA)))(f.t), must(os.ReadFile(f.dir.CACert(ClientCA)))(f.t)...)
				f.write(f.dir.CACert(ClusterCA), both, 0o644)
			},
			2, "PKI/cluster-ca.crt: holds the client CA",
		},
		{
			"old and new CA in one file, as during a Rotation",
			func(f *fixture) {
				next := must(f.issuer().NewCA(ClusterCA))(f.t)
				old := must(os.ReadFile(f.dir.CACert(ClusterCA)))(f.t)
				f.write(f.dir.CACert(ClusterCA),
					append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: next.Cert.Raw}), old...), 0o644)
			},
			0, "ok - ",
		},
		{
			"two authorities with one key",
			func(f *fixture) {
				f.writePair(selfSigned(f, ClusterCA, f.ca(ClientCA), nil), f.dir.CACert(ClusterCA), f.dir.CAKey(ClusterCA))
			},
			2, "PKI/cluster-ca.crt: has the same key as PKI/client-ca.crt",
		},
		{
			"an authority that can make authorities",
			func(f *fixture) {
				deep := selfSigned(f, ClusterCA, f.ca(ClusterCA), func(c *x509.Certificate) { c.MaxPathLen, c.MaxPathLenZero = 1, false })
				f.writePair(deep, f.dir.CACert(ClusterCA), f.dir.CAKey(ClusterCA))
			},
			2, "PKI/cluster-ca.crt: may sign further CAs",
		},
		{
			"a client CA for every purpose",
			func(f *fixture) {
				wide := selfSigned(f, ClientCA, f.ca(ClientCA), func(c *x509.Certificate) { c.ExtKeyUsage = nil })
				f.writePair(wide, f.dir.CACert(ClientCA), f.dir.CAKey(ClientCA))
			},
			2, "PKI/client-ca.crt: is not limited to serverAuth",
		},
		{
			"a foreign authority",
			func(f *fixture) {
				foreign := selfSigned(f, ClusterCA, f.ca(ClusterCA),
					func(c *x509.Certificate) { c.Subject.Organization = []string{"acme"} })
				f.writePair(foreign, f.dir.CACert(ClusterCA), f.dir.CAKey(ClusterCA))
			},
			2, "PKI/cluster-ca.crt: is not a cluster-route CA of unibus",
		},
		{
			"an authority that is none",
			func(f *fixture) {
				plain := selfSigned(f, ClientCA, f.ca(ClientCA), func(c *x509.Certificate) { c.IsCA, c.MaxPathLenZero = false, false })
				f.writePair(plain, f.dir.CACert(ClientCA), f.dir.CAKey(ClientCA))
			},
			2, "PKI/client-ca.crt: cannot sign certificates",
		},
		{
			"an authority with a changed byte",
			func(f *fixture) {
				raw := slices.Clone(f.ca(ClusterCA).Cert.Raw)
				raw[len(raw)-1] ^= 1
				f.write(f.dir.CACert(ClusterCA), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: raw}), 0o644)
			},
			2, "PKI/cluster-ca.crt: is damaged",
		},
		{
			"a leaf that is an authority",
			func(f *fixture) {
				file, key := f.dir.Node("n1").Cert(RouteLeaf), f.dir.Node("n1").Key(RouteLeaf)
				template := *f.cert(file)
				template.IsCA = true
				signer := must(readKey(key))(f.t)
				f.writePair(must(f.issuer().sign(&template, signer, f.ca(ClusterCA)))(f.t), file, key)
			},
			2, "PKI/n1/route.crt: is itself a CA",
		},
		{
			"a leaf under the CA's name",
			func(f *fixture) { f.copy(f.dir.Node("n1").Cert(ServerLeaf), f.dir.CACert(ClientCA)) },
			2, "PKI/client-ca.crt: is not a client CA of unibus",
		},
		{
			"the other CA's key",
			func(f *fixture) { f.copy(f.dir.CAKey(ClientCA), f.dir.CAKey(ClusterCA)) },
			2, "PKI/cluster-ca.key: does not belong to PKI/cluster-ca.crt",
		},
		{
			"CA keys kept offline",
			func(f *fixture) {
				f.requireNoError(os.Remove(f.dir.CAKey(ClientCA)))
				f.requireNoError(os.Remove(f.dir.CAKey(ClusterCA)))
			},
			0, "ok - ",
		},
		{
			"no CA",
			func(f *fixture) { f.requireNoError(os.Remove(f.dir.CACert(ClientCA))) },
			2, "PKI/client-ca.crt: is missing: put the right file back",
		},
		{
			"a CA key others can read",
			func(f *fixture) { f.requireNoError(os.Chmod(f.dir.CAKey(ClientCA), 0o604)) },
			2, "PKI/client-ca.key: is readable by others: chmod 600 PKI/client-ca.key",
		},
		{
			"a leaf key the group can read",
			func(f *fixture) { f.requireNoError(os.Chmod(f.dir.Node("n2").Key(RouteLeaf), 0o640)) },
			2, "PKI/n2/route.key: is readable by others: chmod 600 PKI/n2/route.key",
		},
		{
			"a directory others can write",
			func(f *fixture) { f.requireNoError(os.Chmod(string(f.dir), 0o777)) },
			2, "PKI: is writable by others: chmod 700 PKI",
		},
		{
			"a directory others can read",
			func(f *fixture) { f.requireNoError(os.Chmod(string(f.dir.Node("n1")), 0o755)) },
			1, "PKI/n1: is open to others: chmod 700 PKI/n1",
		},
		{
			"a route leaf of the client CA",
			func(f *fixture) { f.replaceLeaf(ClientCA, RouteLeaf, RouteLeaf, "n1", n1Names()) },
			2, "PKI/n1/route.crt: is signed by the client CA, not by the cluster-route CA",
		},
		{
			"a server leaf of the cluster CA",
			func(f *fixture) { f.replaceLeaf(ClusterCA, ServerLeaf, ServerLeaf, "n1", n1Names()) },
			2, "PKI/n1/server.crt: is signed by the cluster-route CA, not by the client CA",
		},
		{
			"a leaf of an unknown authority",
			func(f *fixture) {
				unknownCA := must(f.issuer().NewCA(ClientCA))(f.t)
				pair := must(f.issuer().NewLeaf(unknownCA, APILeaf, "n1", n1Names()))(f.t)
				f.writePair(pair, f.dir.Node("n1").Cert(APILeaf), f.dir.Node("n1").Key(APILeaf))
			},
			2, "PKI/n1/api.crt: is not signed by the client CA in PKI",
		},
		{
			"a route certificate for the client port",
			func(f *fixture) { f.replaceLeaf(ClientCA, RouteLeaf, ServerLeaf, "n1", n1Names()) },
			2, "PKI/n1/server.crt: is good for serverAuth and clientAuth, not for serverAuth",
		},
		{
			"server and api swapped",
			func(f *fixture) { f.replaceLeaf(ClientCA, APILeaf, ServerLeaf, "n1", n1Names()) },
			2, "PKI/n1/server.crt: is not a server certificate of unibus",
		},
		{
			"another node's certificate",
			func(f *fixture) { f.replaceLeaf(ClientCA, ServerLeaf, ServerLeaf, "n2", n1Names()) },
			2, "PKI/n1/server.crt: belongs to node n2, not n1",
		},
		{
			"an address missing",
			func(f *fixture) { f.replaceLeaf(ClientCA, ServerLeaf, ServerLeaf, "n1", append(n1Names()[1:], "n2")) },
			2, "PKI/n1/server.crt: does not name bus1.acme.test: unibusctl pki issue --dir PKI --inventory NODES --node n1 --force",
		},
		{
			"an address too many",
			func(f *fixture) { f.replaceLeaf(ClusterCA, RouteLeaf, RouteLeaf, "n1", append(n1Names(), "10.0.0.2")) },
			2, "PKI/n1/route.crt: names 10.0.0.2, which NODES does not give to n1",
		},
		{
			"a key of another certificate",
			func(f *fixture) { f.copy(f.dir.Node("n1").Key(APILeaf), f.dir.Node("n1").Key(ServerLeaf)) },
			2, "PKI/n1/server.key: does not belong to PKI/n1/server.crt",
		},
		{
			"a key missing",
			func(f *fixture) { f.requireNoError(os.Remove(f.dir.Node("n1").Key(ServerLeaf))) },
			2, "PKI/n1/server.key: is missing",
		},
		{
			"a certificate cut short",
			func(f *fixture) {
				file := f.dir.Node("n1").Cert(ServerLeaf)
				f.requireNoError(os.Truncate(file, must(os.Stat(file))(f.t).Size()/2))
			},
			2, "PKI/n1/server.crt: is damaged, or not a PEM file",
		},
		{
			"a key where the certificate should be",
			func(f *fixture) { f.copy(f.dir.Node("n1").Key(ServerLeaf), f.dir.Node("n1").Cert(ServerLeaf)) },
			2, "PKI/n1/server.crt: holds a PRIVATE KEY, not a CERTIFICATE",
		},
		{
			"an empty file",
			func(f *fixture) { f.requireNoError(os.Truncate(f.dir.Node("n1").Cert(ServerLeaf), 0)) },
			2, "PKI/n1/server.crt: is empty",
		},
		{
			"a node without certificates",
			func(f *fixture) { f.requireNoError(os.RemoveAll(string(f.dir.Node("n2")))) },
			2, "PKI/n2: has no certificates: unibusctl pki issue --dir PKI --inventory NODES --node n2",
		},
		{
			"a node that is gone",
			func(f *fixture) { f.requireNoError(os.Rename(string(f.dir.Node("n2")), path(string(f.dir), "n9"))) },
			2, "PKI/n9: belongs to no node of NODES: rm -r PKI/n9",
		},
		{"29 days left", func(f *fixture) { f.now = testStartTime.Add(368 * day) }, 1, "PKI/n1/server.crt: expires in 28 d: unibusctl pki renew"},
		{"31 days left", func(f *fixture) { f.now = testStartTime.Add(366*day - time.Hour) }, 0, "ok - "},
		{"6 days left", func(f *fixture) { f.now = testStartTime.Add(391 * day) }, 2, "PKI/n1/route.crt: expires in 5 d"},
		{"expired", func(f *fixture) { f.now = testStartTime.Add(398 * day) }, 2, "PKI/n2/api.crt: has expired on 2027-04-02"},
		{"clock far behind", func(f *fixture) { f.now = testStartTime.Add(-time.Hour) }, 2, "PKI/client-ca.crt: is not valid before 2026-03-01"},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newIssuedFixture(t)
			test.plant(f)
			code, out := f.verify()
			out = strings.ReplaceAll(strings.ReplaceAll(out, string(f.dir), "PKI"), f.inventory, "NODES")
			if code != test.code {
				t.Errorf("exit %d, want %d", code, test.code)
			}
			if !strings.Contains("\n"+out, "\n"+test.want) {
				t.Errorf("no line that begins with %q in\n%s", test.want, out)
			}
		})
	}
}

// selfSigned makes a CA certificate for an existing key. change edits it before it is
// signed.
func selfSigned(f *fixture, role CA, key *KeyPair, change func(*x509.Certificate)) *KeyPair {
	f.t.Helper()
	template := *must(f.issuer().NewCA(role))(f.t).Cert
	template.PublicKey, template.RawSubject = nil, nil
	template.SubjectKeyId, template.AuthorityKeyId = nil, nil
	if change != nil {
		change(&template)
	}
	self := &KeyPair{Cert: &template, Key: key.Key}
	return must(f.issuer().sign(&template, key.Key, self))(f.t)
}

// Verify accepts the tls directory of a node: CA certificates, its own leaves, and
// keys that the group of the services can read.
func TestVerifyOnANode(t *testing.T) {
	f := newIssuedFixture(t)
	dir := filepath.Join(t.TempDir(), "tls")
	f.requireNoError(os.Mkdir(dir, 0o750))
	for _, role := range CAs() {
		f.copy(f.dir.CACert(role), Dir(dir).CACert(role))
	}
	for _, role := range LeafRoles() {
		f.copy(f.dir.Node("n1").Cert(role), LeafDir(dir).Cert(role))
		f.copy(f.dir.Node("n1").Key(role), LeafDir(dir).Key(role))
		f.requireNoError(os.Chmod(LeafDir(dir).Key(role), 0o640))
	}
	for _, inv := range []*inventory.Inventory{nil, must(inventory.Read(f.inventory))(t)} {
		if code, out := f.verifyDir(dir, inv); code != 0 {
			t.Errorf("with inventory %v: %s", inv != nil, out)
		}
	}
	for _, r := range CertStatuses(Dir(dir), nil, f.now) {
		if r.Severity != diag.OK {
			t.Errorf("%s: %s", r.Source, r.Note)
		}
	}

	f.requireNoError(os.Chmod(LeafDir(dir).Key(APILeaf), 0o644))
	if code, out := f.verifyDir(dir, nil); code != 2 || !strings.Contains(out, "api.key: is readable by others: chmod 640 ") {
		t.Error(out)
	}
	f.requireNoError(os.Chmod(LeafDir(dir).Key(APILeaf), 0o640))
	f.copy(f.dir.CAKey(ClientCA), Dir(dir).CAKey(ClientCA))
	if code, out := f.verifyDir(dir, nil); code != 2 ||
		!strings.Contains(out, "client-ca.key: is the key of a CA, which must not be on a node") {
		t.Error(out)
	}
}

// snapshot reads every file below the PKI directory.
func (f *fixture) snapshot() map[string]string {
	f.t.Helper()
	files := map[string]string{}
	f.requireNoError(filepath.WalkDir(string(f.dir), func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		files[path] = string(data)
		return err
	}))
	return files
}

func (f *fixture) wantUnchanged(before map[string]string) {
	f.t.Helper()
	after := f.snapshot()
	if len(after) != len(before) {
		f.t.Errorf("%d files, there were %d", len(after), len(before))
	}
	for path, data := range before {
		if after[path] != data {
			f.t.Errorf("%s was changed", path)
		}
	}
}

func TestInitReplacesNothing(t *testing.T) {
	for _, left := range []string{"client-ca.crt", "client-ca.key", "cluster-ca.crt", "cluster-ca.key"} {
		t.Run(left, func(t *testing.T) {
			f := newFixture(t)
			f.requireNoError(os.Mkdir(string(f.dir), 0o700))
			f.write(filepath.Join(string(f.dir), left), []byte("precious"), 0o600)
			before := f.snapshot()
			if err := f.init(false); bus.CodeOf(err) != bus.Conflict || !strings.Contains(err.Error(), left+" already exists") {
				t.Error(err)
			}
			f.wantUnchanged(before)
			f.requireNoError(f.init(true))
			if code, out := f.verifyDir(string(f.dir), nil); code != 0 {
				t.Error(out)
			}
		})
	}
}

// A replaced key has mode 0600, even if others could read the old file.
func TestForceNarrowsModes(t *testing.T) {
	f := newIssuedFixture(t)
	f.requireNoError(os.Chmod(f.dir.Node("n1").Key(ServerLeaf), 0o644))
	must(f.issue(true, "n1"))(t)
	wantMode(t, f.dir.Node("n1").Key(ServerLeaf), 0o600)
	f.requireNoError(os.Chmod(f.dir.CAKey(ClientCA), 0o644))
	f.requireNoError(f.init(true))
	wantMode(t, f.dir.CAKey(ClientCA), 0o600)
}

func TestIssueKeepsValidCertificates(t *testing.T) {
	f := newIssuedFixture(t)
	f.requireNoError(os.RemoveAll(string(f.dir.Node("n2"))))
	before := f.snapshot()
	states := map[string]int{}
	for _, i := range must(f.issue(false))(t) {
		states[i.Node+" "+i.State]++
	}
	if states["n1 kept"] != 3 || states["n2 issued"] != 3 {
		t.Error(states)
	}
	for path, data := range before {
		if f.snapshot()[path] != data {
			t.Errorf("%s was changed", path)
		}
	}
	f.requireNoFindings()
}

// Every refusal comes before the first file of any node is written.
func TestIssueRefuses(t *testing.T) {
	for _, test := range []struct {
		name  string
		plant func(f *fixture)
		want  string
	}{
		{
			"a certificate for another address",
			func(f *fixture) {
				f.write(f.inventory, []byte(strings.ReplaceAll(inventoryText, "fd00::2", "fd00::3")), 0o644)
			},
			"n2/server.crt failed verification, and was not replaced",
		},
		{
			"a certificate without its key",
			func(f *fixture) { f.requireNoError(os.Remove(f.dir.Node("n2").Key(RouteLeaf))) },
			"n2/route.key is missing",
		},
		{
			"an expired certificate",
			func(f *fixture) { f.now = testStartTime.Add(400 * day) },
			"n1/server.crt has expired",
		},
		{
			"mixed authorities",
			func(f *fixture) {
				f.copy(f.dir.CACert(ClientCA), f.dir.CACert(ClusterCA))
				f.copy(f.dir.CAKey(ClientCA), f.dir.CAKey(ClusterCA))
			},
			"cluster-ca.crt holds the client CA",
		},
		{
			"authorities under each other's name",
			func(f *fixture) {
				client, cluster := f.ca(ClientCA), f.ca(ClusterCA)
				f.writePair(client, f.dir.CACert(ClusterCA), f.dir.CAKey(ClusterCA))
				f.writePair(cluster, f.dir.CACert(ClientCA), f.dir.CAKey(ClientCA))
			},
			"client-ca.crt holds the cluster-route CA",
		},
		{
			"two authorities with one key",
			func(f *fixture) {
				f.writePair(selfSigned(f, ClusterCA, f.ca(ClientCA), nil), f.dir.CACert(ClusterCA), f.dir.CAKey(ClusterCA))
			},
			"cluster-ca.crt has the same key as",
		},
		{
			"a CA key others can read",
			func(f *fixture) { f.requireNoError(os.Chmod(f.dir.CAKey(ClusterCA), 0o644)) },
			"cluster-ca.key is readable by others",
		},
		{
			"no CA key",
			func(f *fixture) { f.requireNoError(os.Remove(f.dir.CAKey(ClusterCA))) },
			"cluster-ca.key is missing",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newIssuedFixture(t)
			f.requireNoError(os.RemoveAll(string(f.dir.Node("n1")) + "/api.crt"))
			f.requireNoError(os.RemoveAll(string(f.dir.Node("n1")) + "/api.key"))
			test.plant(f)
			before := f.snapshot()
			if _, err := f.issue(false); err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("no %q in %v", test.want, err)
			}
			f.wantUnchanged(before)
		})
	}
}

// Clients of an older bus trust the nodes through the CA that they know, even if
// another program has made that CA.
func TestInitImportsExternalCA(t *testing.T) {
	f := newFixture(t)
	key := must(rsa.GenerateKey(rand.Reader, 2048))(t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "Acme Root"}, NotBefore: testStartTime.AddDate(-5, 0,
			0), NotAfter: testStartTime.AddDate(5, 0, 0),
		BasicConstraintsValid: true, IsCA: true,
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	certFile, keyFile := filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "ca.key")
	f.write(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644)
	f.write(keyFile, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}), 0o600)

	f.requireNoError(f.dir.Init(f.issuer(), must(ReadExternalCA(certFile, keyFile))(t), false))
	must(f.issue(false))(t)
	f.requireNoFindings()
	old := x509.NewCertPool()
	old.AddCert(must(x509.ParseCertificate(der))(t))
	for _, leaf := range LeafRoles() {
		_, err := f.cert(f.dir.Node("n1").Cert(leaf)).Verify(x509.VerifyOptions{Roots: old, DNSName: "bus1.acme.test", CurrentTime: f.now})
		if (err == nil) != (leaf.authority() == ClientCA) {
			t.Errorf("to a client of the old bus, %s: %v", leaf, err)
		}
	}

	other := newIssuedFixture(t)
	for _, c := range []struct{ cert, key, want string }{
		{certFile, other.dir.CAKey(ClientCA), "does not match the certificate in"},
		{other.dir.CACert(ClusterCA), other.dir.CAKey(ClusterCA), ""}, // the cluster CA must never become the client CA
		{other.dir.Node("n1").Cert(ServerLeaf), other.dir.Node("n1").Key(ServerLeaf), "cannot sign"},
	} {
		if _, err := ReadExternalCA(c.cert, c.key); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %s: %v", c.cert, c.key, err)
		}
	}
}
