package userfile

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// LoadRootCAs reads a pool of CA certificates from a PEM file. While a CA is being replaced, the file contains both the
// old and the new one, so a long-running program must reload it for each connection. All errors have the code Invalid.
//
// caFile may also be [SystemCA], or the certificates themselves: see [IsInlineCA].
func LoadRootCAs(caFile string) (*x509.CertPool, error) {
	if caFile == protocol.SystemCA {
		pool, err := x509.SystemCertPool()
		if err != nil {
			return nil, bus.E(bus.Invalid, "cannot read the CAs of the system: %w", err)
		}
		return pool, nil
	}

	pem, err := ReadCA(caFile)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, bus.E(bus.Invalid, "%s holds no certificate", caFile)
	}
	return pool, nil
}

// IsInlineCA reports whether the name of a CA file is the PEM text itself. The CA of a credential has this form.
func IsInlineCA(caFile string) bool { return strings.HasPrefix(caFile, "-----BEGIN CERTIFICATE-----") }

// ReadCA returns the PEM text of a CA file, or of an inline CA. All errors have the code Invalid.
func ReadCA(caFile string) ([]byte, error) {
	if IsInlineCA(caFile) {
		return []byte(caFile), nil
	}
	text, err := ReadText(caFile)
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot read the CA: %w", err)
	}
	return text, nil
}

// CertificateError turns a TLS certificate verification failure for the server at address into an error that explains
// the problem and suggests a fix. It returns nil if err has another cause.
func CertificateError(address string, err error) *bus.Error {
	var invalidErr x509.CertificateInvalidError
	var authorityErr x509.UnknownAuthorityError
	var hostnameErr x509.HostnameError
	var explained *bus.Error

	switch {
	case errors.As(err, &invalidErr) && invalidErr.Reason == x509.Expired && strings.Contains(invalidErr.Detail, " is before "):
		// x509 also reports a certificate that isn't valid yet as Expired. Only the detail tells the two apart.
		explained = bus.E(bus.Unauthenticated, "the certificate of %s is not valid before %s: the clock of this machine is behind, or that of the CA was ahead",
			address, invalidErr.Cert.NotBefore.UTC().Format(time.RFC3339)).WithHint("date; run NTP")
	case errors.As(err, &invalidErr) && invalidErr.Reason == x509.Expired:
		// Take the time of the check from the detail, which reads "current time X is after Y". Show the time of day
		// only if the certificate expired less than a day ago.
		nowText, _, _ := strings.Cut(strings.TrimPrefix(invalidErr.Detail, "current time "), " ")
		now, _ := time.Parse(time.RFC3339, nowText)
		layout := time.DateOnly
		if expiry := invalidErr.Cert.NotAfter; now.Sub(expiry) < 24*time.Hour {
			layout = time.RFC3339
		}
		explained = bus.E(bus.Unauthenticated, "the certificate of %s has expired on %s, and here it is %s", address,
			invalidErr.Cert.NotAfter.UTC().Format(layout), now.UTC().Format(layout)).
			WithHint("unibusctl pki renew --dir pki --inventory nodes.env --yes, as an operator")
	case errors.As(err, &authorityErr):
		explained = bus.E(bus.Unauthenticated, "%s shows a certificate that the CA in use has not signed", address).
			WithHint("unibusctl env shows the CA in use")
	case errors.As(err, &hostnameErr):
		explained = bus.E(bus.Unauthenticated, "%s shows the certificate of another name: %s", address, hostnameErr.Error()).
			WithHint("connect to one of these names; unibusctl env shows the address in use")
	default:
		return nil
	}

	explained.Err = err
	return explained
}

// ReadText reads a text file and decodes it with [DecodeText]. It returns the errors of [ReadFile], with the limit
// [MaxFileSize], and those of DecodeText.
func ReadText(path string) ([]byte, error) {
	data, err := ReadFile(path, MaxFileSize)
	if err != nil {
		return nil, err
	}
	return DecodeText(path, data)
}

// DecodeText is [NormalizeText] for text that is about to be parsed. It returns an Invalid error if the text contains a
// NUL character, as UTF-16 without a byte order mark does. The error begins with source, such as a file name or "stdin".
func DecodeText(source string, data []byte) ([]byte, error) {
	text := NormalizeText(data)
	if bytes.IndexByte(text, 0) >= 0 {
		clear(text) // it may be a secret
		return nil, bus.E(bus.Invalid, "%s contains NUL bytes, so it is binary or UTF-16 without a byte order mark: save it as UTF-8", source)
	}
	return text, nil
}

// NormalizeText returns a copy of the contents of a text file as UTF-8, without a byte order mark and with LF line
// endings. This is needed because Notepad and PowerShell save byte order marks, UTF-16 and carriage returns. Every file
// of settings, keys, users or rooms passes through NormalizeText, but message payloads do not.
//
// UTF-16 is recognized only by its byte order mark. Bytes that aren't valid UTF-8 are kept.
func NormalizeText(data []byte) []byte {
	// The decoder can't fail: it replaces invalid UTF-16 with U+FFFD.
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	defer clear(text) // it may be a secret, and ReplaceAll returns a copy

	lineEnding := "\r\n"
	if !bytes.Contains(text, []byte("\n")) {
		lineEnding = "\r" // classic Mac OS
	}
	return bytes.ReplaceAll(text, []byte(lineEnding), []byte("\n"))
}

// OverwriteMount writes a file in place if the file is a mount point, and reports whether it is one. Containers get
// single files as bind mounts, which cannot be replaced by a rename. The write is not atomic, so use this only as a
// fallback for an atomic replacement, and for small files.
func OverwriteMount(path string, data []byte) (mounted bool, err error) {
	if !isMount(path) {
		return false, nil
	}

	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return true, fmt.Errorf("write a mounted file: %w", err)
	}
	defer f.Close() //nolint:errcheck // Sync has reported what Close could

	if _, err = f.WriteAt(data, 0); err == nil {
		err = cmp.Or(f.Truncate(int64(len(data))), f.Sync())
	}
	if err != nil {
		return true, fmt.Errorf("write %s, which is a mount point: %w", path, err)
	}
	return true, nil
}

// isMount reports whether a path is a mount point. It is always false outside Linux, where single files are not
// mounted.
func isMount(path string) bool {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return false
	}

	if path, err = filepath.Abs(path); err != nil {
		return false
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}

	// mountinfo has the mount point in its fifth field, with white space and backslashes escaped in octal: see proc(5).
	mountPoint := strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`).Replace(path)
	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); len(fields) > 4 && fields[4] == mountPoint {
			return true
		}
	}
	return false
}
