package pki

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Init creates the client CA and the cluster CA in d. If importedClientCA is not nil, that existing CA becomes the
// client CA. If any CA file exists, Init creates nothing unless force is set. Replacing the CAs invalidates every
// certificate that they have signed.
func (d Dir) Init(issuer Issuer, importedClientCA *KeyPair, force bool) error {
	for _, role := range CAs() {
		for _, path := range []string{d.CAKey(role), d.CACert(role)} {
			if localfile.Exists(path) && !force {
				return bus.E(bus.Conflict,
					"%s already exists: creating a new CA would invalidate every certificate that the old one signed", path).
					WithHint("unibusctl pki verify --dir %s, or the same command with --force", d)
			}
		}
	}

	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return fmt.Errorf("cannot create the PKI directory: %w", err)
	}

	for _, role := range CAs() {
		pair := importedClientCA
		err := error(nil)
		if role != ClientCA || importedClientCA == nil {
			pair, err = issuer.NewCA(role)
		}
		if err != nil {
			return err
		}
		if err := pair.write(d.CACert(role), d.CAKey(role), force); err != nil {
			return err
		}
	}
	return nil
}

// ReadExternalCA reads and validates a CA that was created outside unibus, for use as the client CA. It accepts keys in
// all forms that OpenSSL writes, except encrypted ones.
func ReadExternalCA(certFile, keyFile string) (*KeyPair, error) {
	cert, err := ReadCert(certFile)
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s %w", certFile, err)
	}
	problem := externalCAProblem(cert)
	if subjectRole(cert) == string(ClusterCA) {
		problem = fmt.Sprintf("is a %s: clients and routes must never share one", ClusterCA)
	}
	if problem != "" {
		return nil, bus.E(bus.Invalid, "%s %s", certFile, problem)
	}

	data, err := userfile.ReadSecret(keyFile)
	if err != nil {
		return nil, err
	}
	defer clear(data)
	key, err := parseKey(data)
	if err != nil {
		return nil, bus.E(bus.Invalid, "file %s has no readable private key: %w", keyFile, err).
			WithHint("if the key is encrypted, decrypt it with: openssl pkey -in %s -out FILE", keyFile)
	}
	if !samePublicKey(cert.PublicKey, key.Public()) {
		return nil, bus.E(bus.Invalid, "the private key in %s does not match the certificate in %s", keyFile, certFile)
	}
	return &KeyPair{Cert: cert, Key: key}, nil
}

// parseKey returns the first private key in PEM data. It accepts the PKCS #8, PKCS #1 and EC forms that OpenSSL writes,
// and skips blocks of other types.
func parseKey(data []byte) (crypto.Signer, error) {
	for {
		block, rest := pem.Decode(data)
		if block == nil {
			return nil, errors.New("no PEM-encoded private key was found")
		}
		data = rest

		var key any
		var err error
		switch block.Type {
		case "PRIVATE KEY":
			key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
		case "RSA PRIVATE KEY":
			key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
		case "EC PRIVATE KEY":
			key, err = x509.ParseECPrivateKey(block.Bytes)
		default:
			continue
		}

		if signer, ok := key.(crypto.Signer); ok && err == nil {
			return signer, nil
		}
		return nil, errors.Join(err, errors.New("this type of key cannot sign certificates"))
	}
}

// Signers loads both CAs with their private keys. It fails if either CA has a critical problem, because their files may
// have been swapped.
func (d Dir) Signers(now time.Time) (map[CA]*KeyPair, error) {
	check := &checker{dir: d, now: now}
	check.checkCAs()
	if f := check.firstCritical(); f != nil {
		return nil, bus.E(bus.Invalid, "%s %s", f.File, f.Problem).WithHint("%s", bus.ShellLiteral(f.Fix))
	}

	cas := map[CA]*KeyPair{}
	for _, role := range CAs() {
		key, err := readKey(d.CAKey(role))
		if err != nil {
			return nil, bus.E(bus.Invalid, "%s %w", d.CAKey(role), err).WithHint("restore that key: no certificate can be signed without it")
		}

		// During a rotation there are two certificates. Use the one that matches the key.
		for _, cert := range check.trustedCAs[role] {
			if samePublicKey(cert.PublicKey, key.Public()) {
				cas[role] = &KeyPair{Cert: cert, Key: key}
			}
		}
	}
	return cas, nil
}

// IssueResult is the result of Issue for one certificate.
type IssueResult struct {
	Node    string    `json:"node"`
	Role    LeafRole  `json:"role"`
	File    string    `json:"file"`
	Expires time.Time `json:"expires"`
	State   string    `json:"state" doc:"One of issued, kept and replaced."`
}

// Issue creates the certificates of the given nodes. It keeps existing certificates that are still correct, and returns any
// warnings about them. If an existing certificate is incorrect, it returns an error before writing any file. With force it
// replaces all certificates.
func (d Dir) Issue(issuer Issuer, inventory string, nodes []inventory.Node, force bool) (results []IssueResult, warnings diag.Findings, err error) {
	cas, err := d.Signers(issuer.Now)
	if err != nil {
		return nil, nil, err
	}

	// Check everything first, and collect the writes for later.
	var writes []func() error
	for _, n := range nodes {
		for _, role := range LeafRoles() {
			dir := d.Node(n.Name)
			result := IssueResult{Node: n.Name, Role: role, File: dir.Cert(role), State: "issued"}
			if localfile.Exists(dir.Cert(role)) || localfile.Exists(dir.Key(role)) {
				result.State = "replaced"
				if !force {
					check := &checker{dir: d, now: issuer.Now, inventory: inventory, trustedCAs: trustedCerts(cas)}
					cert := check.checkLeaf(dir, role, n)
					if f := check.firstCritical(); f != nil {
						return nil, warnings, bus.E(bus.Conflict, "the existing certificate %s failed verification, and was not replaced: %s %s", dir.Cert(role),
							f.File, f.Problem).WithHint("%s", bus.ShellLiteral(f.Fix))
					}
					warnings = append(warnings, check.Findings...)
					result.State = "kept"
					result.Expires = cert.NotAfter.UTC()
				}
			}

			index := len(results)
			results = append(results, result)
			if result.State == "kept" {
				continue
			}

			if err := issuer.CheckCanIssue(cas[role.authority()], n, role); err != nil {
				return nil, warnings, err
			}
			writes = append(writes, func() error {
				cert, err := d.issueLeaf(issuer, cas, n, role, force)
				if err == nil {
					results[index].Expires = cert.NotAfter.UTC()
				}
				return err
			})
		}
	}

	for _, write := range writes {
		if err := write(); err != nil {
			return nil, warnings, err
		}
	}
	return results, warnings, nil
}

// issueLeaf creates a key and certificate for one of node n's roles, and writes them to the node's directory in d.
// Existing files are replaced only if force is set.
func (d Dir) issueLeaf(issuer Issuer, cas map[CA]*KeyPair, n inventory.Node, role LeafRole, force bool) (*x509.Certificate, error) {
	dir := d.Node(n.Name)
	if err := os.MkdirAll(string(dir), 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the certificate directory for %s: %w", n.Name, err)
	}
	pair, err := issuer.NewLeaf(cas[role.authority()], role, n.Name, NodeNames(n, role))
	if err != nil {
		return nil, err
	}
	return pair.Cert, pair.write(dir.Cert(role), dir.Key(role), force)
}

// CheckCanIssue returns an error if clients would reject a certificate that this CA issues for a node. A corporate CA may have
// name constraints, and every node certificate also includes the node's name and localhost.
func (i Issuer) CheckCanIssue(ca *KeyPair, n inventory.Node, role LeafRole) error {
	// Issue a throwaway certificate, and verify it as a client would.
	leaf, err := i.NewLeaf(ca, role, n.Name, NodeNames(n, role))
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	if _, err = leaf.Cert.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: role.usage(), CurrentTime: i.Now}); err != nil {
		return bus.E(bus.Invalid, "clients would refuse the %s certificate of %s signed by the CA %s: %w", role,
			n.Name, ca.Cert.Subject.CommonName, err).
			WithHint("use a CA that is allowed to sign certificates for %s, or omit --client-ca", strings.Join(NodeNames(n, role), " "))
	}
	return nil
}

func trustedCerts(cas map[CA]*KeyPair) map[CA][]*x509.Certificate {
	trust := map[CA][]*x509.Certificate{}
	for role, ca := range cas {
		trust[role] = []*x509.Certificate{ca.Cert}
	}
	return trust
}
