package bus

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf16"
	"unicode/utf8"
)

// LoadRootCAs reads a pool of CA certificates from a PEM file. While a CA is being replaced, the file contains both the
// old and the new one, so a long-running program must reload it for each connection. All errors have the code Invalid.
//
// caFile may also be [SystemCA], or the certificates themselves: see [IsInlineCA].
func LoadRootCAs(caFile string) (*x509.CertPool, error) {
	if caFile == SystemCA {
		pool, err := x509.SystemCertPool()
		if err != nil {
			return nil, E(Invalid, "cannot read the CAs of the system: %w", err)
		}
		return pool, nil
	}

	pem, err := ReadCA(caFile)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, E(Invalid, "%s holds no certificate", caFile)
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
		return nil, E(Invalid, "cannot read the CA: %w", err)
	}
	return text, nil
}

// CertificateError turns a TLS certificate verification failure for the server at address into an error that explains
// the problem and suggests a fix. It returns nil if err has another cause.
func CertificateError(address string, err error) *Error {
	var invalidErr x509.CertificateInvalidError
	var authorityErr x509.UnknownAuthorityError
	var hostnameErr x509.HostnameError
	var explained *Error

	switch {
	case errors.As(err, &invalidErr) && invalidErr.Reason == x509.Expired && strings.Contains(invalidErr.Detail, " is before "):
		// x509 also reports a certificate that isn't valid yet as Expired. Only the detail tells the two apart.
		explained = E(Unauthenticated, "the certificate of %s is not valid before %s: the clock of this machine is behind, or that of the CA was ahead",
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
		explained = E(Unauthenticated, "the certificate of %s has expired on %s, and here it is %s", address,
			invalidErr.Cert.NotAfter.UTC().Format(layout), now.UTC().Format(layout)).
			WithHint("unibusctl pki renew --dir pki --inventory nodes.env --yes, as an operator")
	case errors.As(err, &authorityErr):
		explained = E(Unauthenticated, "%s shows a certificate that the CA in use has not signed", address).
			WithHint("unibusctl env shows the CA in use")
	case errors.As(err, &hostnameErr):
		explained = E(Unauthenticated, "%s shows the certificate of another name: %s", address, hostnameErr.Error()).
			WithHint("connect to one of these names; unibusctl env shows the address in use")
	default:
		return nil
	}

	explained.Err = err
	return explained
}

// ReadText reads a text file and normalizes it with [NormalizeText]. Errors are those of [ReadFile], with the limit
// [MaxFileSize].
func ReadText(path string) ([]byte, error) {
	data, err := ReadFile(path, MaxFileSize)
	return NormalizeText(data), err
}

// NormalizeText converts the contents of a text file to UTF-8, without a byte order mark and with LF line endings. This
// is needed because Notepad and PowerShell save byte order marks, UTF-16 and carriage returns. Every file of settings,
// keys, users or rooms passes through NormalizeText, but message payloads do not.
//
// The result may share the memory of data.
func NormalizeText(data []byte) []byte {
	if order := utf16Order(data); order != nil {
		units := make([]uint16, len(data)/2)
		for i := range units {
			units[i] = order.Uint16(data[2*i:])
		}
		data = nil
		for _, r := range utf16.Decode(units) {
			data = utf8.AppendRune(data, r)
		}
	}

	data = bytes.TrimPrefix(data, []byte("\uFEFF"))
	switch {
	case bytes.Contains(data, []byte("\r\n")):
		data = bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n"))
	case !bytes.Contains(data, []byte("\n")): // classic Mac OS line endings
		data = bytes.ReplaceAll(data, []byte("\r"), []byte("\n"))
	}
	return data
}

// utf16Order returns the byte order of UTF-16 data, or nil if data is not UTF-16. If there is no byte order mark, it looks
// for a zero byte in the first character, which UTF-8 text never has.
func utf16Order(data []byte) binary.ByteOrder {
	if len(data) < 2 || len(data)%2 != 0 {
		return nil
	}

	// Accept a byte order mark, or an ASCII character paired with a zero byte.
	switch first, second := data[0], data[1]; {
	case first == 0xff && second == 0xfe, first != 0 && first < 0x80 && second == 0:
		return binary.LittleEndian
	case first == 0xfe && second == 0xff, first == 0 && second != 0 && second < 0x80:
		return binary.BigEndian
	}
	return nil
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
