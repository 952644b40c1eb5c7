package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/big"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// caLifetime and leafLifetime are the lifetimes of certificates. 397 days is the longest leaf lifetime that every TLS
// client accepts. NotBefore is backdated by clockSkewAllowance, for nodes whose clock is behind.
const (
	caLifetime         = 10 * 365 * 24 * time.Hour
	leafLifetime       = 397 * 24 * time.Hour
	clockSkewAllowance = 5 * time.Minute
)

const organization = "unibus"

// The sizes of the random numbers in a certificate.
const (
	tagBits          = 32
	serialNumberBits = 128
)

// CA identifies one of a cluster's two certificate authorities by its purpose: client connections or routes. The purpose is
// stored in the certificate's OU, so that a misnamed file is detected. If the two CAs were mixed up, the owner of a client
// certificate could join the cluster as a route, and read and write every account.
type CA string

const (
	ClientCA  CA = "client-ca"  // signs the certificates that clients, unibusctl and load balancers verify
	ClusterCA CA = "cluster-ca" // signs the certificates of the routes between nodes, in both directions
)

func CAs() []CA { return []CA{ClientCA, ClusterCA} }

func (c CA) other() CA { return map[CA]CA{ClientCA: ClusterCA, ClusterCA: ClientCA}[c] }

// Name returns the name of the CA on the command line.
func (c CA) Name() string { return strings.TrimSuffix(string(c), "-ca") }

func (c CA) String() string {
	if c == ClusterCA {
		return "cluster-route CA"
	}
	return "client CA"
}

// usage returns the extended key usages that the CA permits. Verifiers, such as those of Go and OpenSSL, apply them to the
// whole chain. So the client CA cannot sign a certificate that opens a route, even on a node that trusts it by mistake.
func (c CA) usage() []x509.ExtKeyUsage {
	if c == ClusterCA {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
}

// LeafRole is the purpose of a node's certificate.
type LeafRole string

const (
	ServerLeaf LeafRole = "server" // the NATS client port
	APILeaf    LeafRole = "api"    // the membership API
	RouteLeaf  LeafRole = "route"  // the routes, on which each node is server and client
)

func LeafRoles() []LeafRole { return []LeafRole{ServerLeaf, APILeaf, RouteLeaf} }

func (r LeafRole) authority() CA {
	if r == RouteLeaf {
		return ClusterCA
	}
	return ClientCA
}

// usage returns the extended key usages that a certificate with this role must have, no more and no fewer.
func (r LeafRole) usage() []x509.ExtKeyUsage { return r.authority().usage() }

// Dir is the PKI directory. It has the files of both CAs, and one subdirectory per
// node.
type Dir string

func (d Dir) CACert(role CA) string { return filepath.Join(string(d), string(role)+".crt") }
func (d Dir) CAKey(role CA) string  { return filepath.Join(string(d), string(role)+".key") }

// Node returns the directory with the certificates of one node. Its layout is that of
// the tls/ directory on the node.
func (d Dir) Node(name string) LeafDir { return LeafDir(filepath.Join(string(d), name)) }

type LeafDir string

func (d LeafDir) Cert(r LeafRole) string { return filepath.Join(string(d), string(r)+".crt") }
func (d LeafDir) Key(r LeafRole) string  { return filepath.Join(string(d), string(r)+".key") }

// KeyPair is a private key with its certificate.
type KeyPair struct {
	Cert *x509.Certificate
	Key  crypto.Signer
}

// Issuer creates keys and certificates that are valid from Now.
type Issuer struct {
	Now  time.Time
	Rand io.Reader
}

// NewCA creates a self-signed CA that can sign only leaf certificates.
func (i Issuer) NewCA(role CA) (*KeyPair, error) {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), i.Rand) // the system always has randomness
	template := &x509.Certificate{
		// The random suffix distinguishes a CA from its successor in messages and tables.
		Subject:               newSubject(string(role), fmt.Sprintf("unibus %s %08x", role, i.randomInt(tagBits))),
		NotBefore:             i.Now.Add(-clockSkewAllowance),
		NotAfter:              i.Now.Add(caLifetime - clockSkewAllowance),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		ExtKeyUsage:           role.usage(),
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	return i.sign(template, key, &KeyPair{Cert: template, Key: key})
}

// NewLeaf creates a key and a certificate for one of a node's roles, signed by ca. The certificate is valid for exactly
// the given names (IP addresses or DNS names), and only within the CA's validity period.
func (i Issuer) NewLeaf(ca *KeyPair, role LeafRole, node string, names []string) (*KeyPair, error) {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), i.Rand) // the system always has randomness
	template := &x509.Certificate{
		Subject:   newSubject(string(role), node),
		NotBefore: slices.MaxFunc([]time.Time{i.Now.Add(-clockSkewAllowance), ca.Cert.NotBefore}, time.Time.Compare),
		NotAfter: slices.MinFunc([]time.Time{i.Now.Add(leafLifetime - clockSkewAllowance), ca.Cert.NotAfter},
			time.Time.Compare),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           role.usage(),
		BasicConstraintsValid: true,
	}

	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}

	return i.sign(template, key, ca)
}

// sign gives template a random serial number, and creates a certificate from it for key, signed by ca.
func (i Issuer) sign(template *x509.Certificate, key crypto.Signer, ca *KeyPair) (*KeyPair, error) {
	template.SerialNumber = i.randomInt(serialNumberBits)
	der, err := x509.CreateCertificate(i.Rand, template, ca.Cert, key.Public(), ca.Key)
	if err != nil {
		return nil, fmt.Errorf("cannot sign the certificate for %s: %w", template.Subject.CommonName, err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the new certificate for %s: %w", template.Subject.CommonName, err)
	}
	return &KeyPair{Cert: cert, Key: key}, nil
}

func (i Issuer) randomInt(bits int) *big.Int {
	raw := make([]byte, bits/8)
	if _, err := io.ReadFull(i.Rand, raw); err != nil {
		panic(err) // the system always has randomness
	}
	return new(big.Int).SetBytes(raw)
}

func newSubject(role, name string) pkix.Name {
	return pkix.Name{
		Organization:       []string{organization},
		OrganizationalUnit: []string{role},
		CommonName:         name,
	}
}

// subjectRole returns the CA or LeafRole stored in a certificate's subject, or "" if unibus didn't create the
// certificate.
func subjectRole(cert *x509.Certificate) string {
	s := cert.Subject
	if !slices.Equal(s.Organization, []string{organization}) || len(s.OrganizationalUnit) != 1 {
		return ""
	}
	return s.OrganizationalUnit[0]
}

// NodeNames returns the names that node n's certificate for the given role must cover. They are the node's addresses, its
// name, and the loopback names that its own services use. The server certificate also covers n.SharedNames.
func NodeNames(n inventory.Node, role LeafRole) []string {
	var names []string
	candidates := append(n.Addresses(), n.Name, "localhost", "127.0.0.1", "::1")
	if role == ServerLeaf {
		candidates = append(candidates, strings.Fields(n.SharedNames)...)
	}

	for _, name := range candidates {
		name = CanonicalName(name)
		if name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// CanonicalName returns an address or DNS name in the form in which names are
// compared.
func CanonicalName(name string) string {
	name = strings.TrimSuffix(strings.TrimPrefix(name, "["), "]")
	if ip := net.ParseIP(name); ip != nil {
		return ip.String()
	}
	return strings.ToLower(strings.TrimSuffix(name, "."))
}

// Names returns the names in a certificate, in the form of CanonicalName.
func Names(cert *x509.Certificate) []string {
	var names []string
	for _, name := range cert.DNSNames {
		names = append(names, CanonicalName(name))
	}
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// write saves the key and then the certificate. A crash in between leaves a certificate that does not match the key, which
// every check reports. In the other order, a crash could leave a certificate whose key is lost.
func (p *KeyPair) write(certPath, keyPath string, force bool) error {
	if err := p.writeKey(keyPath, force); err != nil {
		return err
	}
	return localfile.Write(certPath, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.Cert.Raw}), 0o644, force)
}

func (p *KeyPair) writeKey(path string, force bool) error {
	der, err := x509.MarshalPKCS8PrivateKey(p.Key)
	if err != nil {
		return fmt.Errorf("cannot encode %s: %w", path, err)
	}
	return localfile.Write(path, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600, force)
}

// ReadCerts reads a file that contains one or more certificates and nothing else.
func ReadCerts(path string) ([]*x509.Certificate, error) {
	blocks, err := readPEM(path, "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	var certs []*x509.Certificate
	for _, der := range blocks {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("holds no certificate: %w", err)
		}
		certs = append(certs, cert)
	}
	return certs, nil
}

// ReadCert reads a file that contains exactly one certificate.
func ReadCert(path string) (*x509.Certificate, error) {
	certs, err := ReadCerts(path)
	if err != nil {
		return nil, err
	}
	if len(certs) != 1 {
		return nil, fmt.Errorf("holds %d certificates, not one", len(certs))
	}
	return certs[0], nil
}

// readKey reads a file that contains exactly one PKCS #8 private key.
func readKey(path string) (crypto.Signer, error) {
	blocks, err := readPEM(path, "PRIVATE KEY")
	if err != nil {
		return nil, err
	}
	if len(blocks) != 1 {
		return nil, fmt.Errorf("holds %d keys, not one", len(blocks))
	}
	key, err := x509.ParsePKCS8PrivateKey(blocks[0])
	if err != nil {
		return nil, fmt.Errorf("holds no private key: %w", err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, errors.New("holds a key that cannot sign")
	}
	return signer, nil
}

// readPEM returns the contents of the blocks in a PEM file, which must all be of type kind. path may also be the PEM
// text of a certificate itself. Errors are sentence fragments, to which callers prepend the file name.
func readPEM(path, kind string) ([][]byte, error) {
	data, err := userfile.ReadText(path)
	switch {
	case userfile.IsInlineCA(path):
		data = []byte(path)
	case errors.Is(err, fs.ErrNotExist):
		return nil, errMissing
	case err != nil:
		return nil, fmt.Errorf("cannot be read: %w", errors.Unwrap(err))
	}

	var blocks [][]byte
	for len(bytes.TrimSpace(data)) > 0 {
		block, rest := pem.Decode(data)
		if block == nil {
			return nil, errors.New("is damaged, or not a PEM file")
		}
		if block.Type != kind {
			return nil, fmt.Errorf("holds a %s, not a %s", block.Type, kind)
		}
		blocks = append(blocks, block.Bytes)
		data = rest
	}

	if len(blocks) == 0 {
		return nil, errors.New("is empty")
	}
	return blocks, nil
}

var errMissing = errors.New("is missing")

// samePublicKey reports whether two public keys are equal.
func samePublicKey(a, b crypto.PublicKey) bool {
	k, ok := a.(interface{ Equal(crypto.PublicKey) bool })
	return ok && k.Equal(b)
}
