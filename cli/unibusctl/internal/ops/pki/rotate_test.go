package pki

import (
	"bytes"
	"crypto/x509"
	"os"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

func (f *fixture) advanceRotation(role CA, stage string) {
	f.t.Helper()
	f.requireNoError(f.dir.ApplyStage(f.issuer(), f.nodes(), f.rotation(role), stage, must(f.dir.Signers(f.now))(f.t)))
}

func (f *fixture) nodes() []inventory.Node {
	f.t.Helper()
	return must(inventory.Read(f.inventory))(f.t).Nodes
}

func (f *fixture) rotation(role CA) Rotation {
	f.t.Helper()
	return must(f.dir.Rotation(role))(f.t)
}

// The PKI directory shows the state of a rotation, after each stage and after a crash
// at any point. A second call finishes the interrupted stage.
func TestRotationStateSurvivesCrashes(t *testing.T) {
	for _, role := range CAs() {
		t.Run(string(role), func(t *testing.T) {
			f := newIssuedFixture(t)
			before := f.ca(role)
			ours := func(c *x509.Certificate) bool { return c.Equal(before.Cert) }
			want := func(stage string) {
				t.Helper()
				r := f.rotation(role)
				if r.lastStage != stage || !ours(r.old) || (r.next == nil) != (stage == "") {
					t.Fatalf("stage %q, old one is ours: %v; want stage %q", r.lastStage, ours(r.old), stage)
				}
				if code, out := f.verify(); code != 0 {
					t.Fatalf("in stage %q: %s", stage, out)
				}
			}
			want("")

			// A crash after the new key was written, and before its certificate.
			f.writeNewKey(role, f.dir.nextKeyPath(role))
			want("")
			f.advanceRotation(role, StageTrust)
			want(StageTrust)
			next := must(os.ReadFile(f.dir.nextKeyPath(role)))(t)
			f.advanceRotation(role, StageTrust) // a second call keeps the same CA
			if current := must(os.ReadFile(f.dir.nextKeyPath(role)))(t); !bytes.Equal(current, next) {
				t.Error("trust, repeated, made another authority")
			}
			leaf := ServerLeaf
			if role == ClusterCA {
				leaf = RouteLeaf
			}
			must(f.issue(true))(t)
			if cert := f.cert(f.dir.Node("n1").Cert(leaf)); !isSignedByAny(cert, []*x509.Certificate{before.Cert}) {
				t.Error("in stage trust the new authority signs already")
			}

			// A crash after the old key was saved, and before the new one replaced it.
			f.copy(f.dir.CAKey(role), f.dir.oldKeyPath(role))
			want(StageTrust)
			f.advanceRotation(role, StageIssue)
			want(StageIssue)
			current := f.rotation(role)
			for _, n := range []string{"n1", "n2"} {
				if cert := f.cert(f.dir.Node(n).Cert(leaf)); !isSignedByAny(cert, []*x509.Certificate{current.next}) {
					t.Errorf("%s has no certificate of the new authority", n)
				}
			}
			// A crash after n1 got its certificate, and before n2 did.
			other := f.cert(f.dir.Node("n1").Cert(leaf))
			f.writePair(must(f.issuer().NewLeaf(before, leaf, "n2", NodeNames(f.nodes()[1], leaf)))(t),
				f.dir.Node("n2").Cert(leaf), f.dir.Node("n2").Key(leaf))
			f.advanceRotation(role, StageIssue)
			if cert := f.cert(f.dir.Node("n2").Cert(leaf)); !isSignedByAny(cert, []*x509.Certificate{current.next}) {
				t.Error("issue, repeated, left a certificate of the old authority")
			}
			if cert := f.cert(f.dir.Node("n1").Cert(leaf)); !cert.Equal(other) {
				t.Error("issue, repeated, replaced a certificate of the new authority")
			}

			kept := must(os.ReadFile(f.dir.oldKeyPath(role)))(t)
			f.advanceRotation(role, StageRetire)
			before = &KeyPair{Cert: current.next}
			want("")
			for _, key := range []string{f.dir.oldKeyPath(role), f.dir.nextKeyPath(role)} {
				if localfile.Exists(key) {
					t.Errorf("%s is still there", key)
				}
			}
			// A crash before the old key was removed.
			f.write(f.dir.oldKeyPath(role), kept, 0o600)
			want("")
			f.advanceRotation(role, StageRetire)
			if localfile.Exists(f.dir.oldKeyPath(role)) {
				t.Error("retire, repeated, left the old key")
			}
		})
	}
}

// writeNewKey writes a new private key.
func (f *fixture) writeNewKey(role CA, path string) {
	f.t.Helper()
	f.requireNoError(must(f.issuer().NewCA(role))(f.t).writeKey(path, true))
}

func TestRotationStageOrder(t *testing.T) {
	for _, test := range []struct {
		done, want string
		allowed    bool
	}{
		{"", StageTrust, true},
		{"", StageIssue, false},
		{"", StageRetire, true}, // finishes an interrupted retire, or changes nothing
		{StageTrust, StageTrust, true},
		{StageTrust, StageIssue, true},
		{StageTrust, StageRetire, false},
		{StageIssue, StageTrust, false},
		{StageIssue, StageIssue, true},
		{StageIssue, StageRetire, true},
	} {
		err := Rotation{Role: ClientCA, lastStage: test.done}.CheckOrder(test.want)
		if (err == nil) != test.allowed || (err != nil && bus.CodeOf(err) != bus.Conflict) {
			t.Errorf("%s after %q: %v", test.want, test.done, err)
		}
	}
	f := newIssuedFixture(t)
	f.write(f.dir.CACert(ClientCA), encodeCerts(f.ca(ClientCA).Cert, f.ca(ClusterCA).Cert, f.ca(ClientCA).Cert), 0o644)
	if _, err := f.dir.Rotation(ClientCA); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("three authorities in one file: %v", err)
	}
}

// Before a certificate is served, every node must trust its CA, in its CA file and on its route port. Before a CA is
// removed, no node may serve or store a certificate signed by it.
func TestOverlap(t *testing.T) {
	f := newIssuedFixture(t)
	for _, role := range CAs() {
		old := f.ca(role)
		next := must(f.issuer().NewCA(role))(t)
		leaves := []LeafRole{ServerLeaf, APILeaf}
		if role == ClusterCA {
			leaves = []LeafRole{RouteLeaf}
		}
		sign := func(ca *KeyPair, leaf LeafRole) *x509.Certificate {
			return must(f.issuer().NewLeaf(ca, leaf, "n2", []string{"n2"}))(t).Cert
		}
		// state returns a node that trusts the given CAs, and serves and stores certificates signed by ca.
		state := func(ca *KeyPair, trusts ...*x509.Certificate) *State {
			s := &State{
				Node: "n2", trustedCAs: map[CA][]*x509.Certificate{role: trusts},
				servedCerts: map[LeafRole]*x509.Certificate{}, diskCerts: map[LeafRole]*x509.Certificate{},
			}
			for _, leaf := range leaves {
				s.servedCerts[leaf] = sign(ca, leaf)
				s.diskCerts[leaf] = s.servedCerts[leaf]
			}
			for _, c := range trusts {
				s.acceptedCASubjects = append(s.acceptedCASubjects, c.RawSubject)
			}
			return s
		}
		both := []*x509.Certificate{old.Cert, next.Cert}
		late := state(old, both...)
		late.acceptedCASubjects = [][]byte{old.Cert.RawSubject}
		halfway := state(next, both...)
		halfway.servedCerts[leaves[len(leaves)-1]] = sign(old, leaves[len(leaves)-1])
		unloaded := state(next, both...)
		unloaded.diskCerts[leaves[0]] = sign(old, leaves[0])
		twin := must(f.issuer().NewCA(role))(t) // has the name of the new CA, but another key
		twin.Cert.RawSubject = next.Cert.RawSubject

		for name, test := range map[string]struct {
			bundle []*x509.Certificate
			signer *x509.Certificate
			state  *State
			want   string // in the error; "" for none
		}{
			"trust":                                 {both, old.Cert, state(old, old.Cert), ""},
			"issue":                                 {both, next.Cert, state(old, both...), ""},
			"retire":                                {both[1:], next.Cert, state(next, both...), ""},
			"issue before the node trusts":          {both, next.Cert, state(old, old.Cert), "does not trust"},
			"issue before anything is known of it":  {both, next.Cert, state(old), "does not trust"},
			"issue to who trusts one of that name":  {both, next.Cert, state(old, old.Cert, twin.Cert), "does not trust"},
			"issue before the server has loaded it": {both, next.Cert, late, map[CA]string{ClusterCA: "does not accept it yet"}[role]},
			"retire while it shows an old one":      {both[1:], next.Cert, halfway, "presents"},
			"retire while it has an old one":        {both[1:], next.Cert, unloaded, "has on its disk"},
		} {
			for _, states := range [][]*State{{test.state}, {state(next, both...), test.state}} {
				if len(states) == 2 && test.want == "" {
					continue
				}
				err := CheckTrustOverlap(role, test.bundle, test.signer, states)
				if (test.want == "") != (err == nil) ||
					(err != nil && (bus.CodeOf(err) != bus.Conflict || !strings.Contains(err.Error(), test.want) ||
						!strings.Contains(err.Error(), "n2"))) {
					t.Errorf("%s, %s: %v, want %q", role, name, err, test.want)
				}
			}
		}
	}
}

// StaleServerCerts notices that a running server uses other certificates than its disk
// has. The digest of the server's configuration does not show this.
func TestServerBehind(t *testing.T) {
	f := newIssuedFixture(t)
	leaf := func(role LeafRole) *x509.Certificate { return f.cert(f.dir.Node("n1").Cert(role)) }
	ca := f.ca(ClusterCA).Cert
	state := func() *State {
		s := &State{
			trustedCAs: map[CA][]*x509.Certificate{ClusterCA: {ca}}, acceptedCASubjects: [][]byte{ca.RawSubject},
			servedCerts: map[LeafRole]*x509.Certificate{}, diskCerts: map[LeafRole]*x509.Certificate{},
		}
		for _, role := range LeafRoles() {
			s.servedCerts[role], s.diskCerts[role] = leaf(role), leaf(role)
		}
		return s
	}
	for name, test := range map[string]struct {
		edit func(*State)
		want string
	}{
		"nothing":       {func(*State) {}, ""},
		"server":        {func(s *State) { s.servedCerts[ServerLeaf] = leaf(APILeaf) }, "server certificate"},
		"route":         {func(s *State) { s.diskCerts[RouteLeaf] = leaf(APILeaf) }, "route certificate"},
		"no file":       {func(s *State) { delete(s.diskCerts, RouteLeaf) }, "route certificate"},
		"the API's own": {func(s *State) { s.servedCerts[APILeaf] = leaf(ServerLeaf) }, ""},
		"a CA more":     {func(s *State) { s.trustedCAs[ClusterCA] = append(s.trustedCAs[ClusterCA], f.ca(ClientCA).Cert) }, "still trusts CAs"},
		"a CA less":     {func(s *State) { s.acceptedCASubjects = append(s.acceptedCASubjects, f.ca(ClientCA).Cert.RawSubject) }, "still trusts CAs"},
		"no answer":     {func(s *State) { s.acceptedCASubjects = nil }, "still trusts CAs"},
	} {
		s := state()
		test.edit(s)
		if got := s.StaleServerCerts(); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: %q, want %q", name, got, test.want)
		}
	}
}

// A whole rotation continues where it stopped. Another operator's rotation must not look like the end of ours.
func TestRotationResumesAtItsStage(t *testing.T) {
	f := newIssuedFixture(t)
	want := func(stage string, onNode ...*x509.Certificate) {
		t.Helper()
		node := &State{trustedCAs: map[CA][]*x509.Certificate{ClientCA: onNode}}
		if got := f.rotation(ClientCA).ResumeStage([]*State{node}); got != stage {
			t.Errorf("it resumes at %s, want %s", got, stage)
		}
	}
	old := f.ca(ClientCA).Cert
	want(StageTrust, old)
	want(StageTrust, old, f.ca(ClusterCA).Cert)
	f.advanceRotation(ClientCA, StageTrust)
	next := f.rotation(ClientCA).next
	want(StageTrust, old)
	f.advanceRotation(ClientCA, StageIssue)
	want(StageIssue, old, next)
	f.advanceRotation(ClientCA, StageRetire)
	want(StageRetire, old, next)
	want(StageTrust, next)
}
