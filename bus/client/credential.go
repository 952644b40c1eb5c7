package client

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"hash/crc32"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/secrets"
	"unibus.internal/bus/wire/userfile"
)

// A credential is bus.CredentialPrefix, followed by these parts in lower-case base32:
//
//	1 byte    credentialVersion
//	32 bytes  the seed
//	JSON      credentialAddresses; later releases may add keys
//	DER       the certificates of the CA; none stands for protocol.SystemCA
//	4 bytes   CRC-32 of the above, which every version must keep in this place
//
// The seed comes first, so that bus.RedactSecrets still finds it if a line break has split the text.
const credentialVersion = 1

// maxCredentialSize is the longest value of an environment variable on Windows.
const maxCredentialSize = 32767

type credentialAddresses struct {
	APIURLs        []string `json:"api_urls"`
	NATSURLs       []string `json:"nats_urls"`
	FixedAddresses bool     `json:"fixed_addresses,omitempty"`
}

// Credential contains everything needed to connect without a profile on disk: the cluster's addresses, its CA and a
// user's private key. "unibusctl credential create" prints one as a single line, which [ParseCredential] decodes.
// Printing a Credential with package fmt does not reveal the key.
type Credential struct {
	// Profile contains the addresses and inline CA certificates (see [userfile.IsInlineCA]). It doesn't refer to any directory
	// or file.
	Profile  Profile
	Identity *sig.Identity
}

// FormatCredential encodes a user's nkey seed (SU...) and the addresses and CA certificates of p as a one-line
// credential. Keep the result secret, because it contains the seed. All errors have the code bus.Invalid.
func FormatCredential(p Profile, seed []byte) (string, error) {
	seedType, key, err := nkey.DecodeSeed(bytes.TrimSpace(seed))
	defer clear(key)
	if err != nil || seedType != nkeys.PrefixByteUser {
		return "", bus.E(bus.Invalid, "a credential needs the seed of a user (SU...)")
	}
	if len(p.APIURLs) == 0 || len(p.NATSURLs) == 0 {
		return "", bus.E(bus.Invalid, "a credential needs the addresses of the API and of the NATS servers")
	}

	certificates, err := readCertificates(p.CA)
	if err != nil {
		return "", err
	}

	addresses, err := json.Marshal(credentialAddresses{p.APIURLs, p.NATSURLs, p.FixedAddresses})
	if err != nil {
		return "", bus.E(bus.Invalid, "cannot encode the addresses of the credential: %w", err)
	}

	// Assemble the parts, and append a checksum.
	data := bytes.Join([][]byte{{credentialVersion}, key, addresses, certificates}, nil)
	data = binary.BigEndian.AppendUint32(data, crc32.ChecksumIEEE(data))
	defer clear(data)
	text := bus.CredentialPrefix + secrets.Encoding.EncodeToString(data)
	if len(text) > maxCredentialSize {
		return "", bus.E(bus.Invalid, "the CA has too many certificates for a credential").
			WithHint("use --ca FILE with a file that contains only the cluster's CA, or use --ca system")
	}
	return text, nil
}

// readCertificates reads the PEM certificates of ca, which is a file name or inline PEM text, and returns them as
// concatenated DER. It skips anything that isn't a valid certificate. It returns nil for the system's CAs.
func readCertificates(ca string) (der []byte, err error) {
	if ca == protocol.SystemCA {
		return nil, nil
	}

	pemText, err := userfile.ReadCA(ca)
	if err != nil {
		return nil, err
	}

	for block, rest := pem.Decode(pemText); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			der = append(der, block.Bytes...)
		}
	}

	if der == nil { // a credential without certificates would trust the system's CAs
		return nil, bus.E(bus.Invalid, "%.200s holds no certificate", ca)
	}
	return der, nil
}

// ParseCredential decodes a credential, ignoring surrounding quotes and all white space. Errors have the code
// bus.Invalid and never include any of the input, so they are safe to log.
func ParseCredential(text []byte) (*Credential, error) {
	decoded, err := userfile.DecodeText("the credential", text)
	if err != nil {
		return nil, err
	}
	defer clear(decoded)

	joined := strings.Join(strings.Fields(string(decoded)), "")
	encoded, hasPrefix := strings.CutPrefix(strings.Trim(joined, `"'`), bus.CredentialPrefix)
	if !hasPrefix {
		return nil, notACredentialError(joined)
	}

	data, err := secrets.Encoding.DecodeString(encoded)
	defer clear(data)
	checksumOffset := len(data) - crc32.Size
	isIntact := err == nil && checksumOffset > ed25519.SeedSize &&
		binary.BigEndian.Uint32(data[checksumOffset:]) == crc32.ChecksumIEEE(data[:checksumOffset])
	if !isIntact {
		return nil, bus.E(bus.Invalid, "the credential is cut off or altered: it has %d characters, and its checksum is wrong",
			len(bus.CredentialPrefix)+len(encoded)).
			WithHint("store the whole line again, or replace it: unibusctl credential create --help")
	}

	if data[0] != credentialVersion {
		return nil, bus.E(bus.Invalid, "the credential is from a later release (format %d)", data[0]).WithHint("upgrade this program")
	}

	// The version byte is followed by the seed, and then by the addresses and certificates.
	return decodeCredential(data[1:1+ed25519.SeedSize], data[1+ed25519.SeedSize:checksumOffset])
}

// notACredentialError returns the error for text that doesn't start like a credential. It describes the likely mistake
// without quoting the text, which may be secret.
func notACredentialError(text string) error {
	problem := "this is not a credential"
	switch {
	case strings.Trim(text, `"'`) == "":
		problem = "the credential is empty"
	case bus.ContainsCredential(text):
		problem = "there is other text before the credential"
	case strings.HasPrefix(text, "$"):
		problem = "this is the name of a variable, and not its value"
	}
	return bus.E(bus.Invalid, "%s: one line %s... is expected", problem, bus.CredentialPrefix).WithHint("unibusctl help ci")
}

// decodeCredential builds a Credential from the user's raw ed25519 seed and the rest of a credential's data, which
// consists of the cluster's addresses as JSON followed by the CA's certificates as DER.
func decodeCredential(rawSeed, rest []byte) (*Credential, error) {
	malformed := bus.E(bus.Invalid, "the credential is malformed").WithHint("unibusctl credential create --help")

	var addresses credentialAddresses
	decoder := json.NewDecoder(bytes.NewReader(rest))
	if err := decoder.Decode(&addresses); err != nil || len(addresses.APIURLs) == 0 || len(addresses.NATSURLs) == 0 {
		return nil, malformed
	}

	certificates, err := x509.ParseCertificates(rest[decoder.InputOffset():])
	if err != nil {
		return nil, malformed
	}

	profile := Profile{APIURLs: addresses.APIURLs, NATSURLs: addresses.NATSURLs, FixedAddresses: addresses.FixedAddresses}
	for _, certificate := range certificates {
		profile.CA += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw}))
	}
	if profile.CA == "" {
		profile.CA = protocol.SystemCA
	}

	seed := nkey.EncodeSeed(nkeys.PrefixByteUser, rawSeed)
	defer clear(seed)
	id, err := sig.ParseIdentity(seed)
	if err != nil {
		return nil, malformed
	}
	return &Credential{Profile: profile, Identity: id}, nil
}

// DialConfig returns the configuration for connecting with this credential. It doesn't set DialConfig.Keys. Use it if
// you fetch the credential yourself, for example from a secret manager. Otherwise, use [Environment].
func (c *Credential) DialConfig() (DialConfig, error) {
	return dialConfigOf(c.Profile, c.Identity, func(string) string { return "" })
}
