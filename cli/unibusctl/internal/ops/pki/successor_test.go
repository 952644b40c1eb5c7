package pki

import (
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"strings"
	"testing"
	"time"
)

// companyCA returns a root that unibus has not made. If key is nil, it gets a new one.
func (f *fixture) companyCA(name string, life time.Duration, key crypto.Signer, onlyDomains ...string) *KeyPair {
	if key == nil {
		key = must(f.issuer().NewCA(ClientCA))(f.t).Key
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: f.now.Add(-day), NotAfter: f.now.Add(life),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, PermittedDNSDomains: onlyDomains,
	}
	return must(f.issuer().sign(template, key, &KeyPair{Cert: template, Key: key}))(f.t)
}

func newCompanyFixture(t *testing.T, life time.Duration) *fixture {
	f := newFixture(t)
	f.requireNoError(f.dir.Init(f.issuer(), f.companyCA("company", life, nil), false))
	must(f.issue(false))(t)
	return f
}

func (f *fixture) rotateTo(successor *KeyPair, stage string) error {
	cas := must(f.dir.Signers(f.now))(f.t)
	rotation, err := f.rotation(ClientCA).WithSuccessor(successor, stage, f.issuer(), f.nodes(), cas)
	if err != nil {
		return err
	}
	return f.dir.ApplyStage(f.issuer(), f.nodes(), rotation, stage, cas)
}

// Every finding about an expiring CA names the next stage, and these stages end all findings. That holds in the CA's last week, for
// a CA that is renewed with its key, and if the old CA expires before the last stage.
func TestAdviceForAnExpiringCAHelps(t *testing.T) {
	for _, life := range []time.Duration{20 * day, 2 * day} {
		for _, keepsKey := range []bool{false, true} {
			f := newCompanyFixture(t, life)
			successor := f.companyCA("company", 1000*day, nil)
			if keepsKey {
				successor = f.companyCA("company", 1000*day, f.ca(ClientCA).Key)
			}
			for _, stage := range []string{StageTrust, StageIssue, StageRetire} {
				if stage == StageRetire {
					f.now = f.now.Add(life + day)
				}
				code, out := f.verify()
				if code == 0 || strings.Count(out, "rotate-ca --authority client --stage "+stage) != strings.Count(out, "\n") {
					t.Errorf("before %s:\n%s", stage, out)
				}
				f.requireNoError(f.rotateTo(successor, stage))
				f.requireNoError(f.rotateTo(successor, stage))
			}
			f.requireNoFindings()
			if !f.ca(ClientCA).Cert.Equal(successor.Cert) {
				t.Error("the successor is not the client CA")
			}
		}
	}
}

func TestExpiredCASignsNothing(t *testing.T) {
	f := newCompanyFixture(t, day)
	f.now = f.now.Add(2 * day)
	if _, err := f.dir.Signers(f.now); err == nil {
		t.Error("it signs")
	}
	if _, out := f.verify(); strings.Contains(out, "--force") || !strings.Contains(out, "lost or expired CAs") {
		t.Error(out)
	}
}

func TestUnfitSuccessorIsRefused(t *testing.T) {
	f := newCompanyFixture(t, 20*day)
	for want, successor := range map[string]*KeyPair{
		"already the client CA":   f.ca(ClientCA),
		"must use different keys": f.companyCA("next", 99*day, f.ca(ClusterCA).Key),
		"a different subject":     f.companyCA("next", 99*day, f.ca(ClientCA).Key),
		"not permitted":           f.companyCA("next", 99*day, nil, "other.test"),
		"expired":                 f.companyCA("next", -time.Hour, nil),
	} {
		if err := f.rotateTo(successor, StageTrust); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	// Who has forgotten the flag can repeat the first stage, but no later one changes the CA.
	successor := f.companyCA("next", 99*day, nil)
	f.advanceRotation(ClientCA, StageTrust)
	if f.rotateTo(successor, StageIssue) == nil {
		t.Error("a CA signs that no node trusts")
	}
	f.requireNoError(f.rotateTo(successor, StageTrust))
	if r := f.rotation(ClientCA); r.lastStage != StageTrust || !r.next.Equal(successor.Cert) {
		t.Errorf("stage %q with %s", r.lastStage, r.next.Subject)
	}
}

// A directory takes a node's certificates only if they are newer, for that node, and from its own CAs.
func TestAdoptLeaves(t *testing.T) {
	f, stranger := newIssuedFixture(t), newIssuedFixture(t)
	issueAt := func(f *fixture, after time.Duration, node string) map[string][]byte {
		f.now = testStartTime.Add(after)
		must(f.issue(true))(t)
		files := map[string][]byte{}
		for _, file := range must(f.dir.NodeFiles(f.inventory, node))(t) {
			files[file.Name] = file.Data
		}
		return files
	}
	for name, test := range map[string]struct {
		files map[string][]byte
		want  bool
	}{
		"newer":        {issueAt(f, 2*day, "n1"), true},
		"older":        {issueAt(f, 0, "n1"), false},
		"another node": {issueAt(f, 2*day, "n2"), false},
		"another CA":   {issueAt(stranger, 2*day, "n1"), false},
		"nothing":      {nil, false},
	} {
		issueAt(f, day, "n1")
		if got := must(f.dir.AdoptLeaves("n1", test.files))(t); got != test.want {
			t.Errorf("%s: adopted is %v", name, got)
		}
		f.now = testStartTime.Add(3 * day)
		f.requireNoFindings()
	}
}
