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
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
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
	l := &fixture{t: t, dir: Dir(filepath.Join(root, "pki")), inventory: filepath.Join(root, "nodes.env"), now: testStartTime}
	l.write(l.inventory, []byte(inventoryText), 0o644)
	return l
}

// newIssuedFixture returns a lab with both CAs and the certificates of both nodes.
func newIssuedFixture(t *testing.T) *fixture {
	t.Helper()
	l := newFixture(t)
	l.requireNoError(l.init(false))
	must(l.issue(false))(l.t)
	return l
}

func (l *fixture) init(force bool) error { return l.dir.Init(l.minter(), nil, force) }

// issue makes the certificates of all nodes, or of the named ones.
func (l *fixture) issue(force bool, only ...string) ([]IssueResult, error) {
	l.t.Helper()
	to := slices.DeleteFunc(l.nodes(), func(n nodes.Node) bool { return len(only) > 0 && !slices.Contains(only, n.Name) })
	done, _, err := l.dir.Issue(l.minter(), l.inventory, to, force)
	return done, err
}

// verifyDir returns the severity and the report on dir. inv may be nil.
func (l *fixture) verifyDir(dir string, inv *nodes.Inventory) (int, string) {
	r := Verify(Dir(dir), inv, l.now)
	var out strings.Builder
	for _, f := range r.Findings {
		fmt.Fprintf(&out, "%s: %s: %s\n", f.File, f.Problem, f.Fix)
	}
	fmt.Fprintf(&out, "%s - %d files checked", r.Findings.Worst(), r.Files)
	return int(r.Findings.Worst()), out.String()
}

func (l *fixture) verify() (int, string) {
	l.t.Helper()
	return l.verifyDir(string(l.dir), must(nodes.ReadInventory(l.inventory))(l.t))
}

// requireNoFindings fails the test if the directory has findings.
func (l *fixture) requireNoFindings() {
	l.t.Helper()
	if code, out := l.verify(); code != 0 {
		l.t.Errorf("%s", out)
	}
}

func (l *fixture) minter() Issuer { return Issuer{Now: l.now, Rand: rand.Reader} }

// ca reads a CA from the disk.
func (l *fixture) ca(role CA) *KeyPair {
	l.t.Helper()
	return &KeyPair{Cert: l.cert(l.dir.CACert(role)), Key: must(readKey(l.dir.CAKey(role)))(l.t)}
}

func (l *fixture) cert(path string) *x509.Certificate {
	l.t.Helper()
	return must(ReadCert(path))(l.t)
}

// writePair replaces a certificate and its key on the disk.
func (l *fixture) writePair(p *KeyPair, certPath, keyPath string) {
	l.t.Helper()
	if err := p.write(certPath, keyPath, true); err != nil {
		l.t.Fatal(err)
	}
}

// replaceLeaf replaces n1's certificate for role with one that ca has signed for the role named by as.
func (l *fixture) replaceLeaf(ca CA, as, role LeafRole, name string, names []string) {
	l.t.Helper()
	pair := must(l.minter().NewLeaf(l.ca(ca), as, name, names))(l.t)
	l.writePair(pair, l.dir.Node("n1").Cert(role), l.dir.Node("n1").Key(role))
}

func (l *fixture) write(path string, data []byte, mode os.FileMode) {
	l.t.Helper()
	if err := os.WriteFile(path, data, mode); err != nil {
		l.t.Fatal(err)
	}
}

func (l *fixture) copy(from, to string) {
	l.t.Helper()
	l.write(to, must(os.ReadFile(from))(l.t), 0o600)
}

func (l *fixture) requireNoError(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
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
	l := newFixture(t)
	l.requireNoError(l.init(false))
	serials := map[string]bool{}
	for _, role := range CAs() {
		cert := l.cert(l.dir.CACert(role))
		if key, ok := cert.PublicKey.(*ecdsa.PublicKey); !ok || key.Curve != elliptic.P256() {
			t.Errorf("%s: key %T, want P-256", role, cert.PublicKey)
		}
		if !cert.IsCA || !cert.MaxPathLenZero || cert.MaxPathLen != 0 {
			t.Errorf("%s: CA %v, path length %d", role, cert.IsCA, cert.MaxPathLen)
		}
		if got := cert.NotAfter.Sub(cert.NotBefore); got != 3650*day {
			t.Errorf("%s lives %v", role, got)
		}
		if got := l.now.Sub(cert.NotBefore); got != 5*time.Minute {
			t.Errorf("%s: backdated by %v", role, got)
		}
		// A serial has 128 random bits. One with fewer than 64 occurs once in 2^64.
		if n := cert.SerialNumber.BitLen(); n > 128 || n < 64 {
			t.Errorf("%s: serial of %d bits", role, n)
		}
		serials[cert.SerialNumber.String()] = true
		wantMode(t, l.dir.CAKey(role), 0o600)
	}
	if len(serials) != 2 {
		t.Error("both authorities have one serial")
	}
	wantMode(t, string(l.dir), 0o700)
	if samePublicKey(l.cert(l.dir.CACert(ClientCA)).PublicKey, l.cert(l.dir.CACert(ClusterCA)).PublicKey) {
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
	l := newIssuedFixture(t)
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
		cert := l.cert(l.dir.Node("n1").Cert(test.role))
		err := verifyAs(cert, l.cert(l.dir.CACert(test.trust)), test.as, l.now)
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
	l := newIssuedFixture(t)
	forged := must(l.minter().NewLeaf(l.ca(ClientCA), RouteLeaf, "n1", n1Names()))(t)
	if !slices.Contains(forged.Cert.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		t.Fatal("the forged leaf does not even ask for clientAuth")
	}
	if err := verifyAs(forged.Cert, l.ca(ClientCA).Cert, x509.ExtKeyUsageClientAuth, l.now); err == nil {
		t.Error("a leaf of the client CA passes as a route's")
	}
	if err := verifyAs(forged.Cert, l.ca(ClientCA).Cert, x509.ExtKeyUsageServerAuth, l.now); err != nil {
		t.Errorf("the control failed: %v", err)
	}
}

// A leaf never outlives the authority that signed it.
func TestLeafExpiresWithItsCA(t *testing.T) {
	l := newFixture(t)
	l.requireNoError(l.init(false))
	l.now = testStartTime.Add(3600 * day)
	must(l.issue(false))(l.t)
	ca, leaf := l.cert(l.dir.CACert(ClientCA)), l.cert(l.dir.Node("n1").Cert(ServerLeaf))
	if !leaf.NotAfter.Equal(ca.NotAfter) {
		t.Errorf("leaf until %v, authority until %v", leaf.NotAfter, ca.NotAfter)
	}
}

func TestVerify(t *testing.T) {
	path := func(parts ...string) string { return filepath.Join(parts...) }
	for _, test := range []struct {
		name  string
		plant func(l *fixture)
		code  int
		want  string // in the output; PKI stands for the directory
	}{
		{"nothing wrong", func(*fixture) {}, 0, "ok - 16 files checked"},
		{
			"client CA under the cluster CA's name",
			func(l *fixture) { l.copy(l.dir.CACert(ClientCA), l.dir.CACert(ClusterCA)) },
			2, "PKI/cluster-ca.crt: holds the client CA",
		},
		{
			"cluster CA under the client CA's name",
			func(l *fixture) { l.copy(l.dir.CACert(ClusterCA), l.dir.CACert(ClientCA)) },
			2, "PKI/client-ca.crt: holds the cluster-route CA",
		},
		{
			"a bundle of both",
			func(l *fixture) {
				both := append(must(os.ReadFile(l.dir.CACert(ClusterCA)))(l.t), must(os.ReadFile(l.dir.CACert(ClientCA)))(l.t)...)
				l.write(l.dir.CACert(ClusterCA), both, 0o644)
			},
			2, "PKI/cluster-ca.crt: holds the client CA",
		},
		{
			"old and new CA in one file, as during a Rotation",
			func(l *fixture) {
				next := must(l.minter().NewCA(ClusterCA))(l.t)
				old := must(os.ReadFile(l.dir.CACert(ClusterCA)))(l.t)
				l.write(l.dir.CACert(ClusterCA),
					append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: next.Cert.Raw}), old...), 0o644)
			},
			0, "ok - ",
		},
		{
			"two authorities with one key",
			func(l *fixture) {
				l.writePair(selfSigned(l, ClusterCA, l.ca(ClientCA), nil), l.dir.CACert(ClusterCA), l.dir.CAKey(ClusterCA))
			},
			2, "PKI/cluster-ca.crt: has the same key as PKI/client-ca.crt",
		},
		{
			"an authority that can make authorities",
			func(l *fixture) {
				deep := selfSigned(l, ClusterCA, l.ca(ClusterCA), func(c *x509.Certificate) { c.MaxPathLen, c.MaxPathLenZero = 1, false })
				l.writePair(deep, l.dir.CACert(ClusterCA), l.dir.CAKey(ClusterCA))
			},
			2, "PKI/cluster-ca.crt: may make further authorities",
		},
		{
			"a client CA for every purpose",
			func(l *fixture) {
				wide := selfSigned(l, ClientCA, l.ca(ClientCA), func(c *x509.Certificate) { c.ExtKeyUsage = nil })
				l.writePair(wide, l.dir.CACert(ClientCA), l.dir.CAKey(ClientCA))
			},
			2, "PKI/client-ca.crt: is not limited to serverAuth",
		},
		{
			"a foreign authority",
			func(l *fixture) {
				foreign := selfSigned(l, ClusterCA, l.ca(ClusterCA),
					func(c *x509.Certificate) { c.Subject.Organization = []string{"acme"} })
				l.writePair(foreign, l.dir.CACert(ClusterCA), l.dir.CAKey(ClusterCA))
			},
			2, "PKI/cluster-ca.crt: is not a cluster-route CA of unibus",
		},
		{
			"an authority that is none",
			func(l *fixture) {
				plain := selfSigned(l, ClientCA, l.ca(ClientCA), func(c *x509.Certificate) { c.IsCA, c.MaxPathLenZero = false, false })
				l.writePair(plain, l.dir.CACert(ClientCA), l.dir.CAKey(ClientCA))
			},
			2, "PKI/client-ca.crt: cannot sign certificates",
		},
		{
			"an authority with a changed byte",
			func(l *fixture) {
				raw := slices.Clone(l.ca(ClusterCA).Cert.Raw)
				raw[len(raw)-1] ^= 1
				l.write(l.dir.CACert(ClusterCA), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: raw}), 0o644)
			},
			2, "PKI/cluster-ca.crt: is damaged",
		},
		{
			"a leaf that is an authority",
			func(l *fixture) {
				file, key := l.dir.Node("n1").Cert(RouteLeaf), l.dir.Node("n1").Key(RouteLeaf)
				template := *l.cert(file)
				template.IsCA = true
				signer := must(readKey(key))(l.t)
				l.writePair(must(l.minter().sign(&template, signer, l.ca(ClusterCA)))(l.t), file, key)
			},
			2, "PKI/n1/route.crt: is itself an authority",
		},
		{
			"a leaf under the CA's name",
			func(l *fixture) { l.copy(l.dir.Node("n1").Cert(ServerLeaf), l.dir.CACert(ClientCA)) },
			2, "PKI/client-ca.crt: is not a client CA of unibus",
		},
		{
			"the other CA's key",
			func(l *fixture) { l.copy(l.dir.CAKey(ClientCA), l.dir.CAKey(ClusterCA)) },
			2, "PKI/cluster-ca.key: does not belong to PKI/cluster-ca.crt",
		},
		{
			"CA keys kept offline",
			func(l *fixture) {
				l.requireNoError(os.Remove(l.dir.CAKey(ClientCA)))
				l.requireNoError(os.Remove(l.dir.CAKey(ClusterCA)))
			},
			0, "ok - ",
		},
		{
			"no CA",
			func(l *fixture) { l.requireNoError(os.Remove(l.dir.CACert(ClientCA))) },
			2, "PKI/client-ca.crt: is missing: put the right file back",
		},
		{
			"a CA key others can read",
			func(l *fixture) { l.requireNoError(os.Chmod(l.dir.CAKey(ClientCA), 0o604)) },
			2, "PKI/client-ca.key: is readable by others: chmod 600 PKI/client-ca.key",
		},
		{
			"a leaf key the group can read",
			func(l *fixture) { l.requireNoError(os.Chmod(l.dir.Node("n2").Key(RouteLeaf), 0o640)) },
			2, "PKI/n2/route.key: is readable by others: chmod 600 PKI/n2/route.key",
		},
		{
			"a directory others can write",
			func(l *fixture) { l.requireNoError(os.Chmod(string(l.dir), 0o777)) },
			2, "PKI: is writable by others: chmod 700 PKI",
		},
		{
			"a directory others can read",
			func(l *fixture) { l.requireNoError(os.Chmod(string(l.dir.Node("n1")), 0o755)) },
			1, "PKI/n1: is open to others: chmod 700 PKI/n1",
		},
		{
			"a route leaf of the client CA",
			func(l *fixture) { l.replaceLeaf(ClientCA, RouteLeaf, RouteLeaf, "n1", n1Names()) },
			2, "PKI/n1/route.crt: is signed by the client CA, not by the cluster-route CA",
		},
		{
			"a server leaf of the cluster CA",
			func(l *fixture) { l.replaceLeaf(ClusterCA, ServerLeaf, ServerLeaf, "n1", n1Names()) },
			2, "PKI/n1/server.crt: is signed by the cluster-route CA, not by the client CA",
		},
		{
			"a leaf of an unknown authority",
			func(l *fixture) {
				unknownCA := must(l.minter().NewCA(ClientCA))(l.t)
				pair := must(l.minter().NewLeaf(unknownCA, APILeaf, "n1", n1Names()))(l.t)
				l.writePair(pair, l.dir.Node("n1").Cert(APILeaf), l.dir.Node("n1").Key(APILeaf))
			},
			2, "PKI/n1/api.crt: is not signed by the client CA in PKI",
		},
		{
			"a route certificate for the client port",
			func(l *fixture) { l.replaceLeaf(ClientCA, RouteLeaf, ServerLeaf, "n1", n1Names()) },
			2, "PKI/n1/server.crt: is good for serverAuth and clientAuth, not for serverAuth",
		},
		{
			"server and api swapped",
			func(l *fixture) { l.replaceLeaf(ClientCA, APILeaf, ServerLeaf, "n1", n1Names()) },
			2, "PKI/n1/server.crt: is no server certificate of unibus",
		},
		{
			"another node's certificate",
			func(l *fixture) { l.replaceLeaf(ClientCA, ServerLeaf, ServerLeaf, "n2", n1Names()) },
			2, "PKI/n1/server.crt: belongs to node n2, not n1",
		},
		{
			"an address missing",
			func(l *fixture) { l.replaceLeaf(ClientCA, ServerLeaf, ServerLeaf, "n1", append(n1Names()[1:], "n2")) },
			2, "PKI/n1/server.crt: does not name bus1.acme.test: unibusctl pki issue --dir PKI --inventory NODES --node n1 --force",
		},
		{
			"an address too many",
			func(l *fixture) { l.replaceLeaf(ClusterCA, RouteLeaf, RouteLeaf, "n1", append(n1Names(), "10.0.0.2")) },
			2, "PKI/n1/route.crt: names 10.0.0.2, which NODES does not give to n1",
		},
		{
			"a key of another certificate",
			func(l *fixture) { l.copy(l.dir.Node("n1").Key(APILeaf), l.dir.Node("n1").Key(ServerLeaf)) },
			2, "PKI/n1/server.key: does not belong to PKI/n1/server.crt",
		},
		{
			"a key missing",
			func(l *fixture) { l.requireNoError(os.Remove(l.dir.Node("n1").Key(ServerLeaf))) },
			2, "PKI/n1/server.key: is missing",
		},
		{
			"a certificate cut short",
			func(l *fixture) {
				file := l.dir.Node("n1").Cert(ServerLeaf)
				l.requireNoError(os.Truncate(file, must(os.Stat(file))(l.t).Size()/2))
			},
			2, "PKI/n1/server.crt: is no PEM file, or damaged",
		},
		{
			"a key where the certificate should be",
			func(l *fixture) { l.copy(l.dir.Node("n1").Key(ServerLeaf), l.dir.Node("n1").Cert(ServerLeaf)) },
			2, "PKI/n1/server.crt: holds a PRIVATE KEY, not a CERTIFICATE",
		},
		{
			"an empty file",
			func(l *fixture) { l.requireNoError(os.Truncate(l.dir.Node("n1").Cert(ServerLeaf), 0)) },
			2, "PKI/n1/server.crt: is empty",
		},
		{
			"a node without certificates",
			func(l *fixture) { l.requireNoError(os.RemoveAll(string(l.dir.Node("n2")))) },
			2, "PKI/n2: has no certificates: unibusctl pki issue --dir PKI --inventory NODES --node n2",
		},
		{
			"a node that is gone",
			func(l *fixture) { l.requireNoError(os.Rename(string(l.dir.Node("n2")), path(string(l.dir), "n9"))) },
			2, "PKI/n9: belongs to no node of NODES: rm -r PKI/n9",
		},
		{"29 days left", func(l *fixture) { l.now = testStartTime.Add(368 * day) }, 1, "PKI/n1/server.crt: expires in 28 d: unibusctl pki issue"},
		{"31 days left", func(l *fixture) { l.now = testStartTime.Add(366*day - time.Hour) }, 0, "ok - "},
		{"6 days left", func(l *fixture) { l.now = testStartTime.Add(391 * day) }, 2, "PKI/n1/route.crt: expires in 5 d"},
		{"expired", func(l *fixture) { l.now = testStartTime.Add(398 * day) }, 2, "PKI/n2/api.crt: has expired on 2027-04-02"},
		{"clock far behind", func(l *fixture) { l.now = testStartTime.Add(-time.Hour) }, 2, "PKI/client-ca.crt: is not valid before 2026-03-01"},
	} {
		t.Run(test.name, func(t *testing.T) {
			l := newIssuedFixture(t)
			test.plant(l)
			code, out := l.verify()
			out = strings.ReplaceAll(strings.ReplaceAll(out, string(l.dir), "PKI"), l.inventory, "NODES")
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
func selfSigned(l *fixture, role CA, key *KeyPair, change func(*x509.Certificate)) *KeyPair {
	l.t.Helper()
	template := *must(l.minter().NewCA(role))(l.t).Cert
	template.PublicKey, template.RawSubject = nil, nil
	template.SubjectKeyId, template.AuthorityKeyId = nil, nil
	if change != nil {
		change(&template)
	}
	self := &KeyPair{Cert: &template, Key: key.Key}
	return must(l.minter().sign(&template, key.Key, self))(l.t)
}

// Verify accepts the tls directory of a node: CA certificates, its own leaves, and
// keys that the group of the services can read.
func TestVerifyOnANode(t *testing.T) {
	l := newIssuedFixture(t)
	dir := filepath.Join(t.TempDir(), "tls")
	l.requireNoError(os.Mkdir(dir, 0o750))
	for _, role := range CAs() {
		l.copy(l.dir.CACert(role), Dir(dir).CACert(role))
	}
	for _, role := range LeafRoles() {
		l.copy(l.dir.Node("n1").Cert(role), LeafDir(dir).Cert(role))
		l.copy(l.dir.Node("n1").Key(role), LeafDir(dir).Key(role))
		l.requireNoError(os.Chmod(LeafDir(dir).Key(role), 0o640))
	}
	for _, inv := range []*nodes.Inventory{nil, must(nodes.ReadInventory(l.inventory))(t)} {
		if code, out := l.verifyDir(dir, inv); code != 0 {
			t.Errorf("with inventory %v: %s", inv != nil, out)
		}
	}
	for _, r := range CertStatuses(Dir(dir), nil, l.now) {
		if r.Severity != term.OK {
			t.Errorf("%s: %s", r.Source, r.Note)
		}
	}

	l.requireNoError(os.Chmod(LeafDir(dir).Key(APILeaf), 0o644))
	if code, out := l.verifyDir(dir, nil); code != 2 || !strings.Contains(out, "api.key: is readable by others: chmod 640 ") {
		t.Error(out)
	}
	l.requireNoError(os.Chmod(LeafDir(dir).Key(APILeaf), 0o640))
	l.copy(l.dir.CAKey(ClientCA), Dir(dir).CAKey(ClientCA))
	if code, out := l.verifyDir(dir, nil); code != 2 ||
		!strings.Contains(out, "client-ca.key: is the key of an authority, and this is a node") {
		t.Error(out)
	}
}

// snapshot reads every file below the PKI directory.
func (l *fixture) snapshot() map[string]string {
	l.t.Helper()
	files := map[string]string{}
	l.requireNoError(filepath.WalkDir(string(l.dir), func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		files[path] = string(data)
		return err
	}))
	return files
}

func (l *fixture) wantUnchanged(before map[string]string) {
	l.t.Helper()
	after := l.snapshot()
	if len(after) != len(before) {
		l.t.Errorf("%d files, there were %d", len(after), len(before))
	}
	for path, data := range before {
		if after[path] != data {
			l.t.Errorf("%s was changed", path)
		}
	}
}

func TestInitReplacesNothing(t *testing.T) {
	for _, left := range []string{"client-ca.crt", "client-ca.key", "cluster-ca.crt", "cluster-ca.key"} {
		t.Run(left, func(t *testing.T) {
			l := newFixture(t)
			l.requireNoError(os.Mkdir(string(l.dir), 0o700))
			l.write(filepath.Join(string(l.dir), left), []byte("precious"), 0o600)
			before := l.snapshot()
			if err := l.init(false); bus.CodeOf(err) != bus.Conflict || !strings.Contains(err.Error(), left+" exists already") {
				t.Error(err)
			}
			l.wantUnchanged(before)
			l.requireNoError(l.init(true))
			if code, out := l.verifyDir(string(l.dir), nil); code != 0 {
				t.Error(out)
			}
		})
	}
}

// A replaced key has mode 0600, even if others could read the old file.
func TestForceNarrowsModes(t *testing.T) {
	l := newIssuedFixture(t)
	l.requireNoError(os.Chmod(l.dir.Node("n1").Key(ServerLeaf), 0o644))
	must(l.issue(true, "n1"))(t)
	wantMode(t, l.dir.Node("n1").Key(ServerLeaf), 0o600)
	l.requireNoError(os.Chmod(l.dir.CAKey(ClientCA), 0o644))
	l.requireNoError(l.init(true))
	wantMode(t, l.dir.CAKey(ClientCA), 0o600)
}

func TestIssueKeepsValidCertificates(t *testing.T) {
	l := newIssuedFixture(t)
	l.requireNoError(os.RemoveAll(string(l.dir.Node("n2"))))
	before := l.snapshot()
	states := map[string]int{}
	for _, i := range must(l.issue(false))(t) {
		states[i.Node+" "+i.State]++
	}
	if states["n1 kept"] != 3 || states["n2 issued"] != 3 {
		t.Error(states)
	}
	for path, data := range before {
		if l.snapshot()[path] != data {
			t.Errorf("%s was changed", path)
		}
	}
	l.requireNoFindings()
}

// Every refusal comes before the first file of any node is written.
func TestIssueRefuses(t *testing.T) {
	for _, test := range []struct {
		name  string
		plant func(l *fixture)
		want  string
	}{
		{
			"a certificate for another address",
			func(l *fixture) {
				l.write(l.inventory, []byte(strings.ReplaceAll(inventoryText, "fd00::2", "fd00::3")), 0o644)
			},
			"n2/server.crt exists and is not replaced",
		},
		{
			"a certificate without its key",
			func(l *fixture) { l.requireNoError(os.Remove(l.dir.Node("n2").Key(RouteLeaf))) },
			"n2/route.key is missing",
		},
		{
			"an expired certificate",
			func(l *fixture) { l.now = testStartTime.Add(400 * day) },
			"n1/server.crt has expired",
		},
		{
			"mixed authorities",
			func(l *fixture) {
				l.copy(l.dir.CACert(ClientCA), l.dir.CACert(ClusterCA))
				l.copy(l.dir.CAKey(ClientCA), l.dir.CAKey(ClusterCA))
			},
			"cluster-ca.crt holds the client CA",
		},
		{
			"authorities under each other's name",
			func(l *fixture) {
				client, cluster := l.ca(ClientCA), l.ca(ClusterCA)
				l.writePair(client, l.dir.CACert(ClusterCA), l.dir.CAKey(ClusterCA))
				l.writePair(cluster, l.dir.CACert(ClientCA), l.dir.CAKey(ClientCA))
			},
			"client-ca.crt holds the cluster-route CA",
		},
		{
			"two authorities with one key",
			func(l *fixture) {
				l.writePair(selfSigned(l, ClusterCA, l.ca(ClientCA), nil), l.dir.CACert(ClusterCA), l.dir.CAKey(ClusterCA))
			},
			"cluster-ca.crt has the same key as",
		},
		{
			"a CA key others can read",
			func(l *fixture) { l.requireNoError(os.Chmod(l.dir.CAKey(ClusterCA), 0o644)) },
			"cluster-ca.key is readable by others",
		},
		{
			"no CA key",
			func(l *fixture) { l.requireNoError(os.Remove(l.dir.CAKey(ClusterCA))) },
			"cluster-ca.key is missing",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			l := newIssuedFixture(t)
			l.requireNoError(os.RemoveAll(string(l.dir.Node("n1")) + "/api.crt"))
			l.requireNoError(os.RemoveAll(string(l.dir.Node("n1")) + "/api.key"))
			test.plant(l)
			before := l.snapshot()
			if _, err := l.issue(false); err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("no %q in %v", test.want, err)
			}
			l.wantUnchanged(before)
		})
	}
}

// Clients of an older bus trust the nodes through the CA that they know, even if
// another program has made that CA.
func TestInitImportsExternalCA(t *testing.T) {
	l := newFixture(t)
	key := must(rsa.GenerateKey(rand.Reader, 2048))(t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "Acme Root"}, NotBefore: testStartTime.AddDate(-5, 0,
			0), NotAfter: testStartTime.AddDate(5, 0, 0),
		BasicConstraintsValid: true, IsCA: true,
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	certFile, keyFile := filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "ca.key")
	l.write(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644)
	l.write(keyFile, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}), 0o600)

	l.requireNoError(l.dir.Init(l.minter(), must(ReadExternalCA(certFile, keyFile))(t), false))
	must(l.issue(false))(t)
	l.requireNoFindings()
	old := x509.NewCertPool()
	old.AddCert(must(x509.ParseCertificate(der))(t))
	for _, leaf := range LeafRoles() {
		_, err := l.cert(l.dir.Node("n1").Cert(leaf)).Verify(x509.VerifyOptions{Roots: old, DNSName: "bus1.acme.test", CurrentTime: l.now})
		if (err == nil) != (leaf.authority() == ClientCA) {
			t.Errorf("to a client of the old bus, %s: %v", leaf, err)
		}
	}

	other := newIssuedFixture(t)
	for _, c := range []struct{ cert, key, want string }{
		{certFile, other.dir.CAKey(ClientCA), "is not the key of"},
		{other.dir.CACert(ClusterCA), other.dir.CAKey(ClusterCA), ""}, // the cluster CA must never become the client CA
		{other.dir.Node("n1").Cert(ServerLeaf), other.dir.Node("n1").Key(ServerLeaf), "cannot sign"},
	} {
		if _, err := ReadExternalCA(c.cert, c.key); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %s: %v", c.cert, c.key, err)
		}
	}
}
