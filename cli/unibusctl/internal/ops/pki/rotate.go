package pki

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// The stages of a key or CA rotation, in order: trust the new one, switch to it, and stop trusting the old one.
const (
	StageTrust  = "trust"
	StageIssue  = "issue"
	StageRetire = "retire"
)

// Stages returns the stages of a rotation, in order.
func Stages() []string { return []string{StageTrust, StageIssue, StageRetire} }

// StagesFrom returns first and the stages that follow it.
func StagesFrom(first string) []string { return Stages()[slices.Index(Stages(), first):] }

// Rotation is the progress of replacing one CA. It is inferred from the files in the PKI directory. Each step is a
// single rename, so a crash always leaves one of these states:
//
//	CA.crt    CA.key  CA-next.key  CA-old.key   stage
//	old       old                               none in progress
//	old, new  old     new                       trust
//	old, new  new                  old          issue
type Rotation struct {
	Role      CA
	lastStage string            // the last stage that was begun: "", trust or issue
	old       *x509.Certificate // the current CA
	next      *x509.Certificate // the new CA; nil if no rotation is in progress

	successor *KeyPair // the imported CA that the trust stage adds; if nil, that stage creates one
}

// GenerationPath returns the path of another generation ("next" or "old") of a secret file.
func GenerationPath(file, generation string) string {
	ext := filepath.Ext(file)
	return strings.TrimSuffix(file, ext) + "-" + generation + ext
}

// PromoteNext replaces the secret in file with its "next" version (see GenerationPath), and keeps the previous secret
// as the "old" version. operation is used as a prefix in error messages.
func PromoteNext(file, operation string) error {
	old, err := userfile.ReadSecret(file)
	if err != nil {
		return err
	}
	if err := localfile.Replace(GenerationPath(file, "old"), old, 0o600); err != nil {
		return err
	}
	if err := os.Rename(GenerationPath(file, "next"), file); err != nil {
		return fmt.Errorf("%s: %w", operation, err)
	}
	return nil
}

// CheckStageOrder returns an error if the operator requests a stage of a rotation out of order. The order is trust (add
// the new secret), issue (start using it), retire (remove the old one). lastCompleted is "" before the first stage.
//
// Each error begins with one of the prefixes, in which the caller describes the state of its secret. For example,
// prefixInUse can be "the new client CA is already signing certificates".
func CheckStageOrder(lastCompleted, requested, prefixInUse, prefixMissing, prefixNotInUse string) error {
	switch {
	case requested == StageTrust && lastCompleted == StageIssue: // going back a stage
		return bus.E(bus.Conflict, "%s: this CA rotation has already completed --stage issue, so continue with --stage retire",
			prefixInUse).WithHint("run the same command with --stage retire")
	case requested == StageIssue && lastCompleted == "": // skipping trust
		return bus.E(bus.Conflict, "%s: cannot run --stage issue of the CA rotation yet: the stage before is trust, so run --stage trust first",
			prefixMissing).WithHint("first run the same command with --stage trust")
	case requested == StageRetire && lastCompleted == StageTrust: // skipping issue
		return bus.E(bus.Conflict, "%s: cannot run --stage retire of the CA rotation yet: the stage before is issue, so run --stage issue first",
			prefixNotInUse).WithHint("first run the same command with --stage issue")
	}
	return nil
}

func (d Dir) nextKeyPath(role CA) string { return GenerationPath(d.CAKey(role), "next") }

func (d Dir) oldKeyPath(role CA) string { return GenerationPath(d.CAKey(role), "old") }

// Rotation infers from the files in d how far the replacement of a CA has progressed. During a rotation the certificate
// file holds both the old and the new CA, and the current private key shows which of them signs.
func (d Dir) Rotation(role CA) (Rotation, error) {
	r := Rotation{Role: role}
	certs, err := ReadCerts(d.CACert(role))
	if err != nil {
		return r, bus.E(bus.Invalid, "%s %w", d.CACert(role), err).WithHint("unibusctl pki verify --dir %s", d)
	}
	key, err := readKey(d.CAKey(role))
	if err != nil {
		return r, bus.E(bus.Invalid, "%s %w", d.CAKey(role), err).WithHint("restore that key: no certificate can be signed without it")
	}

	signerIndex := slices.IndexFunc(certs, func(c *x509.Certificate) bool { return samePublicKey(c.PublicKey, key.Public()) })
	switch {
	case signerIndex < 0:
		return r, bus.E(bus.Invalid, "the private key %s does not belong to the CA certificate %s",
			d.CAKey(role), d.CACert(role)).WithHint("unibusctl pki verify --dir %s", d)
	case len(certs) == 1: // no rotation is in progress
		r.old = certs[0]
		return r, nil
	case len(certs) > 2:
		return r, bus.E(bus.Invalid, "file %s holds %d CAs, but at most two are allowed", d.CACert(role),
			len(certs)).WithHint("unibusctl pki verify --dir %s", d)
	}

	// If the other certificate belongs to the "next" key, the new CA is trusted but doesn't sign yet.
	signing := certs[signerIndex]
	other := certs[1-signerIndex]
	if nextKey, err := readKey(d.nextKeyPath(role)); err == nil && samePublicKey(other.PublicKey, nextKey.Public()) {
		r.lastStage = StageTrust
		r.old = signing
		r.next = other
		return r, nil
	}

	// Otherwise the new CA is already signing. If the CA was renewed with the same key, both certificates match that
	// key, and the new one comes second in the file.
	if samePublicKey(other.PublicKey, signing.PublicKey) {
		signing, other = other, signing
	}
	r.lastStage = StageIssue
	r.old = other
	r.next = signing
	return r, nil
}

// ResumeStage returns the stage at which to start or continue a full rotation, given the certificates on each node. A
// stage that has begun is repeated, because it may not have reached every node.
func (r Rotation) ResumeStage(states []*State) string {
	// The PKI directory shows no rotation once the retire stage has run, so r.old is then the new CA. A node that
	// missed that stage still trusts two CAs: the retired one, followed by r.old.
	missedRetireStage := func(s *State) bool { return len(s.trustedCAs[r.Role]) == 2 && s.trustedCAs[r.Role][1].Equal(r.old) }
	switch {
	case r.lastStage != "":
		return r.lastStage
	case slices.ContainsFunc(states, missedRetireStage):
		return StageRetire
	}
	return StageTrust
}

// CheckOrder returns an error if the stage want cannot follow the current one.
func (r Rotation) CheckOrder(want string) error {
	return CheckStageOrder(r.lastStage, want, fmt.Sprintf("the new %s is already signing certificates", r.Role),
		fmt.Sprintf("there is no new %s to issue from", r.Role), fmt.Sprintf("the new %s has signed nothing yet", r.Role))
}

// TrustAfter returns the CAs that are trusted, and the CA that signs, once the given rotation stage is complete. An
// empty stage means the current state.
func (r Rotation) TrustAfter(stage string) (bundle []*x509.Certificate, signer *x509.Certificate) {
	switch {
	case r.next == nil: // no rotation is in progress, so r.old is the only CA
		return []*x509.Certificate{r.old}, r.old
	case stage == StageRetire:
		return []*x509.Certificate{r.next}, r.next
	case stage == StageIssue || r.lastStage == StageIssue:
		return []*x509.Certificate{r.old, r.next}, r.next
	}
	return []*x509.Certificate{r.old, r.next}, r.old
}

// CheckTrustOverlap returns an error if a certificate change would break connections between nodes or with clients.
// role says which of the cluster's CAs is changing. All nodes must already trust signer, the CA that will sign. Also,
// the CAs that will be trusted (bundle) must verify every certificate that a node still serves or has on disk.
func CheckTrustOverlap(role CA, bundle []*x509.Certificate, signer *x509.Certificate, nodes []*State) error {
	for _, s := range nodes {
		if why := s.distrustReason(role, signer); why != "" {
			e := bus.E(bus.Conflict, "node %s does not trust %s: %s", s.Node, signer.Subject.CommonName, why)
			if signer.Equal(bundle[0]) { // signer is the current CA, not the new one of a rotation
				return e.WithHint("this CA was replaced. Use the directory where pki rotate-ca was last run, or its recovery file. " +
					"If you ran pki init by mistake, the previous CAs are in the subdirectory replaced/")
			}
			return e.WithHint("unibusctl pki rotate-ca --authority %s --stage trust ... --yes", role.Name())
		}

		// Check the node's certificates that this CA signs. The map key is the verb for the error message.
		for _, leaf := range LeafRoles() {
			if leaf.authority() != role {
				continue
			}
			for what, cert := range map[string]*x509.Certificate{"presents": s.servedCerts[leaf], "has on its disk": s.diskCerts[leaf]} {
				if cert != nil && !isSignedByAny(cert, bundle) {
					return bus.E(bus.Conflict, "node %s %s a %s certificate of %s. That CA would no longer be trusted after this stage "+
						"of the rotation",
						s.Node, what, leaf, cert.Issuer.CommonName).
						WithHint("unibusctl pki rotate-ca --authority %s --stage issue ... --yes", role.Name())
				}
			}
		}
	}
	return nil
}

// Files returns the names of the files that a stage of the CA rotation would change on a node. The stages are trust
// (add the new CA), issue (replace the certificates) and retire (remove the old CA).
func (r Rotation) Files(stageToRun string, node *State) []string {
	// Trust and retire each change only the CA file.
	mustAddCA := stageToRun == StageTrust && r.lastStage == "" // no rotation has begun
	mustRemoveCA := stageToRun == StageRetire && r.lastStage == StageIssue
	if mustAddCA || mustRemoveCA {
		return []string{caFile(r.Role)}
	}
	if stageToRun != StageIssue { // trust or retire, with nothing to do
		return nil
	}

	// The issue stage replaces the certificates that are missing or come from the old CA.
	var names []string
	for _, leaf := range LeafRoles() {
		if leaf.authority() != r.Role {
			continue
		}
		if cert := node.diskCerts[leaf]; cert == nil || r.isFromOldCA(cert) {
			names = append(names, leafFile(leaf), leafKeyFile(leaf))
		}
	}
	return names
}

// IsReadByServer reports whether nats-server reads a file when it loads its
// configuration.
func IsReadByServer(name string) bool {
	return name == caFile(ClusterCA) || strings.HasPrefix(name, "tls/server.") || strings.HasPrefix(name, "tls/route.")
}

// ApplyStage updates the PKI directory for one stage of a CA rotation. The trust stage adds the new CA, the issue stage
// makes it the signer and reissues the nodes' certificates, and the retire stage removes the old CA. After a crash, a
// second call completes the stage.
func (d Dir) ApplyStage(issuer Issuer, nodes []inventory.Node, rotation Rotation, stage string, signers map[CA]*KeyPair) error {
	switch stage {
	case StageTrust:
		if rotation.lastStage != "" { // the new CA has already been added
			return nil
		}
		return d.addNextCA(issuer, rotation)
	case StageIssue:
		// Unless an earlier call has done so, switch to the new CA's key and reload the signers.
		if rotation.lastStage == StageTrust {
			if err := PromoteNext(d.CAKey(rotation.Role), "switch to the new CA"); err != nil {
				return err
			}
			var err error
			if signers, err = d.Signers(issuer.Now); err != nil {
				return err
			}
		}
		return d.IssueAll(issuer, nodes, signers, func(n inventory.Node, role LeafRole, cert *x509.Certificate) bool {
			return role.authority() == rotation.Role && rotation.isFromOldCA(cert)
		})
	default:
		return d.retireOldCA(rotation)
	}
}

// retireOldCA performs the last stage of a CA rotation: it removes the old CA's certificate and key.
func (d Dir) retireOldCA(rotation Rotation) error {
	if rotation.lastStage == StageIssue { // the certificate file still has both CAs
		if err := localfile.Replace(d.CACert(rotation.Role), encodeCerts(rotation.next), 0o644); err != nil {
			return err
		}
	}
	for _, key := range []string{d.oldKeyPath(rotation.Role), d.nextKeyPath(rotation.Role)} {
		if err := os.Remove(key); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot remove the key of the old CA: %w", err)
		}
	}
	return nil
}

// addNextCA performs the first stage (trust) of a CA rotation. Afterwards the CA's certificate file holds both the old
// CA and the new one, and the new CA's key is in a file of its own. The new CA is rotation.successor if the operator
// has imported one, and is generated otherwise.
//
// The three writes are ordered so that a crash between them leaves a usable directory.
func (d Dir) addNextCA(issuer Issuer, rotation Rotation) (err error) {
	next := rotation.successor
	if next == nil {
		if next, err = issuer.NewCA(rotation.Role); err != nil {
			return err
		}
	}
	// Step 1: Reduce the certificate file to the old CA. An abandoned rotation may have left another new CA in it,
	// whose key step 2 overwrites. Without its key, that CA would later be mistaken for the old one.
	if err := localfile.Replace(d.CACert(rotation.Role), encodeCerts(rotation.old), 0o644); err != nil {
		return err
	}
	// Step 2: Write the new key. It comes before its certificate, because a CA whose key is lost is useless.
	if err := next.writeKey(d.nextKeyPath(rotation.Role), true /* force */); err != nil {
		return err
	}

	// Step 3: Add the new certificate.
	return localfile.Replace(d.CACert(rotation.Role), encodeCerts(rotation.old, next.Cert), 0o644)
}

func encodeCerts(certs ...*x509.Certificate) []byte {
	var out bytes.Buffer
	for _, c := range certs {
		out.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
	}
	return out.Bytes()
}

// IssueAll issues each node certificate that is missing from the PKI directory, and reissues each one for which due returns
// true.
func (d Dir) IssueAll(issuer Issuer, nodes []inventory.Node, cas map[CA]*KeyPair, due func(inventory.Node, LeafRole, *x509.Certificate) bool) error {
	for _, n := range nodes {
		for _, role := range d.rolesToIssue(n, due) {
			if _, err := d.issueLeaf(issuer, cas, n, role, true /* force */); err != nil {
				return err
			}
		}
	}
	return nil
}

// rolesToIssue returns the roles for which node n's certificate is missing or unreadable, or for which due returns
// true.
func (d Dir) rolesToIssue(n inventory.Node, due func(inventory.Node, LeafRole, *x509.Certificate) bool) []LeafRole {
	return slices.DeleteFunc(LeafRoles(), func(role LeafRole) bool {
		cert, err := ReadCert(d.Node(n.Name).Cert(role))
		return err == nil && !due(n, role, cert)
	})
}

// DueFiles returns the names of the files that IssueAll would replace for one node.
func (d Dir) DueFiles(n inventory.Node, due func(inventory.Node, LeafRole, *x509.Certificate) bool) (names []string) {
	for _, role := range d.rolesToIssue(n, due) {
		names = append(names, leafFile(role), leafKeyFile(role))
	}
	return names
}

// NeedsRenewal reports whether a node's certificate expires soon, differs from the one that would be issued now, or
// lacks its private key in d.
func (d Dir) NeedsRenewal(now time.Time, inventory string, n inventory.Node, role LeafRole, cert *x509.Certificate, cas map[CA]*KeyPair) bool {
	check := &checker{dir: d, inventory: inventory, trustedCAs: trustedCerts(cas)}
	severity, _ := validityStatus(cert, now)
	key, err := readKey(d.Node(n.Name).Key(role))
	return severity != diag.OK || len(check.leafProblems(cert, role, n)) > 0 || err != nil || !samePublicKey(cert.PublicKey, key.Public())
}
