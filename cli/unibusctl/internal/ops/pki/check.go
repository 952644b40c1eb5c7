package pki

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Remaining lifetimes below which a certificate's expiry is reported as a warning or as critical.
const (
	expiryWarningThreshold  = 30 * 24 * time.Hour
	expiryCriticalThreshold = 7 * 24 * time.Hour
)

// Report is the result of checking PKI files: the number of files checked and the problems found.
type Report struct {
	Files    int
	Findings diag.Findings
}

// checker checks the files of a PKI and collects the findings. It changes nothing. The
// commands that sign use the same rules, so a CA that Verify rejects signs nothing.
type checker struct {
	dir Dir
	now time.Time
	// inventory is the name of the inventory file, for use in findings. It may be empty.
	inventory string
	// onNode is set if dir is a node's tls directory rather than the operator's PKI directory. A tls directory holds one
	// node's certificates and the CA certificates, but no CA key. The services' group may read the keys in it.
	onNode bool
	// warnsOfCAExpiry is false for the commands that sign, because they must be able to replace a CA that is about to
	// expire.
	warnsOfCAExpiry bool

	trustedCAs map[CA][]*x509.Certificate
	Report
}

func (c *checker) addFinding(s diag.Severity, file, problem, fix string) {
	c.Findings = append(c.Findings, diag.Finding{File: file, Problem: problem, Fix: fix, Severity: s})
}

func (c *checker) addCritical(file, problem, fix string) {
	c.addFinding(diag.Critical, file, problem, fix)
}

// firstCritical returns the first critical finding, or nil.
func (c *checker) firstCritical() *diag.Finding {
	for i, f := range c.Findings {
		if f.Severity == diag.Critical {
			return &c.Findings[i]
		}
	}
	return nil
}

// checkCAs checks the files of the client CA and the cluster CA, and that the two don't share a key. It fills in
// c.trustedCAs with the CA certificates that are suitable for their role.
func (c *checker) checkCAs() {
	c.checkDirMode(string(c.dir))
	c.trustedCAs = map[CA][]*x509.Certificate{}
	for _, role := range CAs() {
		c.checkCA(role)
	}

	for _, client := range c.trustedCAs[ClientCA] {
		for _, cluster := range c.trustedCAs[ClusterCA] {
			if samePublicKey(client.PublicKey, cluster.PublicKey) {
				c.addCritical(c.dir.CACert(ClusterCA),
					"has the same key as "+c.dir.CACert(ClientCA)+": a client certificate would open the routes", c.restoreHint(ClusterCA))
			}
		}
	}
}

// checkCA checks one CA's certificate file and private key, and records any findings. It adds the suitable certificates
// to c.trustedCAs. The file holds two certificates while the CA is being replaced.
func (c *checker) checkCA(role CA) {
	path := c.dir.CACert(role)
	c.Files++
	certs, err := ReadCerts(path)
	if err != nil {
		c.addCritical(path, err.Error(), c.restoreHint(role))
		return
	}

	for _, cert := range certs {
		if problem, fix := c.caProblem(role, cert); problem != "" {
			c.addCritical(path, problem, fix)
			continue
		}

		// Commands that sign certificates turn off warnsOfCAExpiry, because they must be able to replace a CA that is
		// about to expire. They still check a signing CA that is already invalid.
		if c.warnsOfCAExpiry || c.isInvalidSigner(role, cert) {
			c.checkValidity(path, cert, c.rotateHint(role, cert))
		}
		c.trustedCAs[role] = append(c.trustedCAs[role], cert)
	}

	c.checkCAKey(role, certs)
}

// isInvalidSigner reports whether cert is the CA certificate that signs new certificates, and is expired or not yet
// valid. If the signing certificate can't be determined, it assumes that cert is the one.
func (c *checker) isInvalidSigner(role CA, cert *x509.Certificate) bool {
	if !c.now.Before(cert.NotBefore) && c.now.Before(cert.NotAfter) {
		return false // cert is within its validity period
	}

	// During a CA rotation, both the old and the new CA are trusted, but only one of them signs. TrustAfter returns the
	// trusted CAs and the signer as of a stage of the rotation. It is safe to call even if Rotation failed.
	rotation, err := c.dir.Rotation(role)
	_, signer := rotation.TrustAfter("" /* as of now */)
	return err != nil || cert.Equal(signer)
}

// caProblem returns the reason why cert can't serve as the CA with the given role, and a hint for fixing that. problem
// is empty if cert is suitable. Validity dates aren't checked.
func (c *checker) caProblem(role CA, cert *x509.Certificate) (problem string, fix string) {
	certRole := subjectRole(cert)
	if certRole == "" && role == ClientCA {
		// unibus didn't create this certificate, but the client CA may be an imported one.
		return externalCAProblem(cert), c.restoreHint(role)
	}

	switch {
	case certRole == string(role.other()):
		return fmt.Sprintf("holds the %s: clients and routes must never share one", role.other()), c.restoreHint(role)
	case certRole != string(role):
		return fmt.Sprintf("is not a %s of unibus (subject %s)", role, cert.Subject), c.restoreHint(role)
	case !cert.IsCA || cert.KeyUsage&x509.KeyUsageCertSign == 0:
		return "cannot sign certificates", c.restoreHint(role)
	case cert.MaxPathLen != 0 || !cert.MaxPathLenZero:
		return "may sign further CAs (no path length 0)", c.restoreHint(role)
	case !slices.Equal(cert.ExtKeyUsage, role.usage()):
		return fmt.Sprintf("is not limited to %s", usageNames(role.usage())), c.restoreHint(role)
	case cert.CheckSignatureFrom(cert) != nil:
		return "is damaged: its signature is not its own", c.restoreHint(role)
	}
	return "", ""
}

// externalCAProblem returns the reason why an imported CA certificate cannot serve as the client CA, or no text if it can.
// Importing a CA lets existing clients keep trusting it. The CA may allow more key usages than unibus needs, because routes do
// not trust it.
func externalCAProblem(cert *x509.Certificate) string {
	allowsServerAuth := func(u x509.ExtKeyUsage) bool { return u == x509.ExtKeyUsageServerAuth || u == x509.ExtKeyUsageAny }
	switch {
	case !cert.IsCA || (cert.KeyUsage != 0 && cert.KeyUsage&x509.KeyUsageCertSign == 0):
		return "cannot sign certificates"
	case !bytes.Equal(cert.RawIssuer, cert.RawSubject):
		return fmt.Sprintf("is signed by another CA, %s, which is the one that clients trust", cert.Issuer)
	case len(cert.ExtKeyUsage)+len(cert.UnknownExtKeyUsage) > 0 && !slices.ContainsFunc(cert.ExtKeyUsage, allowsServerAuth):
		return "cannot sign certificates of servers"
	}
	return ""
}

// checkCAKey checks the permissions of a CA's private key files, and that the current key matches one of certs. A
// missing key is fine, because it may be kept offline. Any CA key on a node is a critical finding.
func (c *checker) checkCAKey(role CA, certs []*x509.Certificate) {
	path := c.dir.CAKey(role)
	// The next and old keys exist only while the CA is being replaced.
	for _, path := range []string{c.dir.nextKeyPath(role), c.dir.oldKeyPath(role), path} {
		switch {
		case !localfile.Exists(path):
		case c.onNode:
			c.addCritical(path, "is the key of a CA, which must not be on a node", "move it to the PKI directory, off the node")
		default:
			c.checkKeyMode(path)
		}
	}

	key, err := readKey(path)
	if errors.Is(err, errMissing) || c.onNode {
		return
	}
	c.Files++ // the number of files checked
	if err != nil {
		c.addCritical(path, err.Error(), c.restoreHint(role))
		return
	}

	matches := func(cert *x509.Certificate) bool { return samePublicKey(cert.PublicKey, key.Public()) }
	if !slices.ContainsFunc(certs, matches) {
		c.addCritical(path, "does not belong to "+c.dir.CACert(role), c.restoreHint(role))
	}
}

// checkNodeCerts checks the directory of node n's certificates, and the certificate and key of each role in it.
func (c *checker) checkNodeCerts(dir LeafDir, n inventory.Node) {
	if !hasNodeCerts(dir) {
		c.addCritical(string(dir), "has no certificates", c.issueHint(n.Name))
		return
	}
	c.checkDirMode(string(dir))
	for _, role := range LeafRoles() {
		c.checkLeaf(dir, role, n)
	}
}

// checkLeaf checks node n's certificate and key for the given role, and records any findings. It returns the
// certificate, or nil if it can't be read.
func (c *checker) checkLeaf(dir LeafDir, role LeafRole, n inventory.Node) *x509.Certificate {
	certPath := dir.Cert(role)
	keyPath := dir.Key(role)
	fix := c.reissueHint(n.Name)
	c.Files += 2 // the certificate and its key

	cert, err := ReadCert(certPath)
	if err != nil {
		c.addCritical(certPath, err.Error(), fix)
	} else {
		for _, problem := range c.leafProblems(cert, role, n) {
			c.addCritical(certPath, problem, fix)
		}
		c.checkValidity(certPath, cert, c.renewHint(n.Name, role, cert))
	}

	key, err := readKey(keyPath)
	if err != nil {
		c.addCritical(keyPath, err.Error(), fix)
		return cert
	}
	c.checkKeyMode(keyPath)
	if cert != nil && !samePublicKey(cert.PublicKey, key.Public()) {
		c.addCritical(keyPath, "does not belong to "+certPath, fix)
	}
	return cert
}

// leafProblems returns the reasons why cert isn't a correct certificate for node n in the given role. It checks the
// subject, signer, key usages and host names, but not the validity dates.
func (c *checker) leafProblems(cert *x509.Certificate, role LeafRole, n inventory.Node) (problems []string) {
	if got := subjectRole(cert); got != string(role) {
		problems = append(problems, fmt.Sprintf("%s of unibus (subject %s)", describeWrongRole(role), cert.Subject))
	}
	if got := cert.Subject.CommonName; got != n.Name {
		problems = append(problems, fmt.Sprintf("belongs to node %s, not %s", got, n.Name))
	}
	// If the CA is missing, no certificate can be verified, and that has already been reported.
	if problem := c.chainProblem(cert, role.authority()); problem != "" && len(c.trustedCAs[role.authority()]) > 0 {
		problems = append(problems, problem)
	}

	if cert.IsCA {
		problems = append(problems, "is itself a CA")
	}
	if !slices.Equal(cert.ExtKeyUsage, role.usage()) || len(cert.UnknownExtKeyUsage) > 0 {
		problems = append(problems, fmt.Sprintf("is good for %s, not for %s", usageNames(cert.ExtKeyUsage), usageNames(role.usage())))
	}

	// Extra names are a problem only if there is an inventory to say which addresses the node has.
	certNames := Names(cert)
	wantNames := NodeNames(n, role)
	if missing := subtract(wantNames, certNames); len(missing) > 0 {
		problems = append(problems, fmt.Sprintf("does not name %s", strings.Join(missing, ", ")))
	} else if extra := subtract(certNames, wantNames); len(extra) > 0 && c.inventory != "" {
		problems = append(problems, fmt.Sprintf("names %s, which %s does not give to %s", strings.Join(extra, ", "), c.inventory, n.Name))
	}
	return problems
}

func describeWrongRole(wanted LeafRole) string {
	if wanted == APILeaf {
		return "is not an API certificate"
	}
	return fmt.Sprintf("is not a %s certificate", wanted)
}

// chainProblem checks that cert is signed by the CA with the given role and not by the other CA. It returns a description of
// the problem, or "". It ignores validity dates.
func (c *checker) chainProblem(cert *x509.Certificate, role CA) string {
	if isSignedByAny(cert, c.trustedCAs[role.other()]) {
		return fmt.Sprintf("is signed by the %s, not by the %s", role.other(), role)
	}
	if !isSignedByAny(cert, c.trustedCAs[role]) {
		return fmt.Sprintf("is not signed by the %s in %s", role, c.dir)
	}
	if err := checkNameConstraints(cert, c.trustedCAs[role]); err != nil {
		return "is refused by clients: " + err.Error()
	}
	return ""
}

// checkNameConstraints returns an error if cert contains a name that its CA's name constraints forbid. It ignores all
// other verification errors.
func checkNameConstraints(cert *x509.Certificate, cas []*x509.Certificate) error {
	// Verify as of the time when all the certificates had become valid, because a date error would hide a name error. A
	// renewed CA is younger than the certificates that it signed.
	roots := x509.NewCertPool()
	latestNotBefore := cert.NotBefore
	for _, ca := range cas {
		roots.AddCert(ca)
		if ca.NotBefore.After(latestNotBefore) {
			latestNotBefore = ca.NotBefore
		}
	}

	_, err := cert.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, CurrentTime: latestNotBefore})
	if invalid := (x509.CertificateInvalidError{}); errors.As(err, &invalid) && invalid.Reason == x509.CANotAuthorizedForThisName {
		return err
	}
	return nil
}

func isSignedByAny(cert *x509.Certificate, trust []*x509.Certificate) bool {
	return slices.ContainsFunc(trust, func(ca *x509.Certificate) bool { return cert.CheckSignatureFrom(ca) == nil })
}

func (c *checker) checkValidity(path string, cert *x509.Certificate, fix string) {
	if s, problem := validityStatus(cert, c.now); s != diag.OK {
		c.addFinding(s, path, problem, fix)
	}
}

// validityStatus checks cert's validity period against now, and returns the severity and a description of any problem.
func validityStatus(cert *x509.Certificate, now time.Time) (diag.Severity, string) {
	left := cert.NotAfter.Sub(now)
	switch {
	case now.Before(cert.NotBefore):
		return diag.Critical, "is not valid before " + cert.NotBefore.UTC().Format(time.RFC3339)
	case left <= 0:
		return diag.Critical, "has expired on " + cert.NotAfter.UTC().Format(time.RFC3339)
	case left < expiryCriticalThreshold:
		return diag.Critical, "expires in " + formatDays(left)
	case left < expiryWarningThreshold:
		return diag.Warning, "expires in " + formatDays(left)
	}
	return diag.OK, ""
}

// formatDays formats a duration in days, or in hours below two days.
func formatDays(d time.Duration) string {
	switch {
	case d < 0:
		return "-" + formatDays(-d)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	}
	return fmt.Sprintf("%d d", int(d.Hours()/24))
}

// checkKeyMode records a finding if a private key is accessible to anyone but its owner. On a node, the services' group
// may also read the key.
func (c *checker) checkKeyMode(path string) {
	mask := fs.FileMode(0o077) // the permission bits that must not be set
	chmod := "600"
	if c.onNode {
		mask = 0o037
		chmod = "640"
	}
	if info, err := os.Stat(path); err == nil && info.Mode()&mask != 0 {
		c.addCritical(path, "is readable by others", bus.Command("chmod %s %s", chmod, path))
	}
}

// checkDirMode records a finding if other users can access a directory. Write access is critical, because they could
// add their own CA. Read access causes a warning, except on a node.
func (c *checker) checkDirMode(path string) {
	info, err := os.Stat(path)
	switch {
	case err != nil: // the checks of its files report this
	case info.Mode()&0o022 != 0:
		c.addCritical(path, "is writable by others", bus.Command("chmod 700 %s", path))
	case !c.onNode && info.Mode()&0o077 != 0:
		c.addFinding(diag.Warning, path, "is open to others", bus.Command("chmod 700 %s", path))
	}
}

// checkUnknownNodes warns of certificates for nodes that are not among the known nodes of the inventory. Whoever has
// such a node's host can still use its certificates until they expire.
func (c *checker) checkUnknownNodes(known []inventory.Node) {
	for _, name := range c.dir.Nodes() {
		if !slices.ContainsFunc(known, func(n inventory.Node) bool { return n.Name == name }) {
			dir := string(c.dir.Node(name))
			c.addFinding(diag.Warning, dir, "belongs to no node of "+c.inventory, bus.Command("rm -r %s", dir))
		}
	}
}

// Nodes returns the names of the nodes that have a subdirectory with certificates in d.
func (d Dir) Nodes() []string {
	entries, err := os.ReadDir(string(d))
	if err != nil {
		return nil // the check of the CAs reports an unreadable directory
	}
	var names []string
	for _, e := range entries {
		if e.IsDir() && hasNodeCerts(d.Node(e.Name())) {
			names = append(names, e.Name())
		}
	}
	return names
}

// hasNodeCerts reports whether dir directly contains a node's certificate or key. This distinguishes a node's tls directory from
// the top of a PKI directory.
func hasNodeCerts(dir LeafDir) bool {
	return slices.ContainsFunc(LeafRoles(), func(r LeafRole) bool { return localfile.Exists(dir.Cert(r)) || localfile.Exists(dir.Key(r)) })
}

// Verify checks the certificates and keys in a PKI directory, or in the tls directory of one node. If inv is not nil,
// the certificates must also match the nodes' addresses in that inventory.
func Verify(dir Dir, inv *inventory.Inventory, now time.Time) Report {
	check := &checker{dir: dir, now: now, onNode: hasNodeCerts(LeafDir(dir)), warnsOfCAExpiry: true}
	var known []inventory.Node
	if inv != nil {
		check.inventory = inv.Path
		known = inv.Nodes
	}
	check.checkCAs()
	check.checkAllNodeCerts(known)
	return check.Report
}

// VerifyCAs checks only the two CAs in dir, and returns the findings.
func VerifyCAs(dir Dir, inventory string, now time.Time) diag.Findings {
	check := &checker{dir: dir, now: now, inventory: inventory, warnsOfCAExpiry: true}
	check.checkCAs()
	return check.Findings
}

// VerifyNode checks the tls directory of node n. inventory is the name of the file that n's addresses come from, or "".
// If n has no name, VerifyNode takes the name from the certificates.
func VerifyNode(dir Dir, n inventory.Node, inventory string, now time.Time) Report {
	check := &checker{dir: dir, now: now, inventory: inventory, onNode: true, warnsOfCAExpiry: true}
	if n.Name == "" {
		n = check.localNode(nil)
	}
	check.checkCAs()
	check.checkNodeCerts(LeafDir(dir), n)
	return check.Report
}

// checkAllNodeCerts checks the certificates of every node in a PKI directory, or of one node if c.dir is that node's
// tls directory. Without an inventory, the nodes' addresses are unknown, so only their names are checked.
func (c *checker) checkAllNodeCerts(inventoryNodes []inventory.Node) {
	switch {
	case c.onNode:
		c.checkNodeCerts(LeafDir(c.dir), c.localNode(inventoryNodes))
	case c.inventory != "":
		for _, n := range inventoryNodes {
			c.checkNodeCerts(c.dir.Node(n.Name), n)
		}
		c.checkUnknownNodes(inventoryNodes)
	default:
		for _, name := range c.dir.Nodes() {
			c.checkNodeCerts(c.dir.Node(name), inventory.Node{Name: name})
		}
	}
}

// localNode identifies the node that owns the tls directory c.dir, from the name in its server certificate. If that
// node isn't in inventoryNodes, the result has only a name, and a finding is recorded if an inventory was given.
func (c *checker) localNode(inventoryNodes []inventory.Node) inventory.Node {
	cert, err := ReadCert(LeafDir(c.dir).Cert(ServerLeaf))
	if err != nil {
		return inventory.Node{Name: "this node"} // the check of the certificate reports this
	}

	name := cert.Subject.CommonName
	if i := slices.IndexFunc(inventoryNodes, func(n inventory.Node) bool { return n.Name == name }); i >= 0 {
		return inventoryNodes[i]
	}

	if c.inventory != "" {
		c.addCritical(LeafDir(c.dir).Cert(ServerLeaf), fmt.Sprintf("belongs to node %s, which %s does not have", name,
			c.inventory), c.reissueHint(name))
	}
	return inventory.Node{Name: name}
}

func usageNames(usages []x509.ExtKeyUsage) string {
	known := map[x509.ExtKeyUsage]string{x509.ExtKeyUsageServerAuth: "serverAuth", x509.ExtKeyUsageClientAuth: "clientAuth"}
	var names []string
	for _, u := range usages {
		names = append(names, cmp.Or(known[u], fmt.Sprintf("usage %d", u)))
	}
	return cmp.Or(strings.Join(names, " and "), "any purpose")
}

// subtract returns the elements of a that are not in b.
func subtract(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(s string) bool { return slices.Contains(b, s) })
}
