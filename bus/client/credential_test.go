package client

import (
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"hash/crc32"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/secrets"
)

const (
	credentialSeed = "SUAAOBYHA4DQOBYHA4DQOBYHA4DQOBYHA4DQOBYHA4DQOBYHA4DQOBZ5FE"
	// storedCredential has that seed, https://n1:8470, tls://n1:4250 and the system's CAs. Every later release must read it.
	storedCredential = "ubc_aedqobyha4dqobyha4dqobyha4dqobyha4dqobyha4dqobyha4dqo6zcmfygsx3vojwhgir2lmrgq5duobztulzpnyytuobug4ycexjmejxgc5dtl52xe3dtei5fwitunrztulzpnyytunbsguycexl55juxdxi"
)

func inlineCA(c *x509.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
}

// newCredential returns the credential of a node that answers every request, and announces two more nodes.
func newCredential(t *testing.T) (text string, f *fakeNode) {
	t.Helper()
	f = newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(protocol.NodesHeader, announce("n1="+r.Host+" n2=127.0.0.1:2 n3=127.0.0.1:3"))
		_, _ = w.Write([]byte(`{"user":{"rooms":[]}}`))
	})
	text, err := FormatCredential(Profile{APIURLs: []string{f.URL}, NATSURLs: []string{"tls://n1:4250"}, CA: inlineCA(f.Certificate())}, []byte(credentialSeed))
	requireNoError(t, err)
	return text, f
}

func TestStoredCredentialIsRead(t *testing.T) {
	c, err := ParseCredential([]byte(storedCredential))
	requireNoError(t, err)
	got := fmt.Sprint(c.Profile.APIURLs, c.Profile.NATSURLs, " ", c.Profile.CA)
	if got != "[https://n1:8470] [tls://n1:4250] system" {
		t.Error(got)
	}
	again, err := FormatCredential(c.Profile, []byte(credentialSeed))
	if requireNoError(t, err); again != storedCredential {
		t.Errorf("the format has changed: %s", again)
	}
	if printed := fmt.Sprintf("%v %+v %#v", c, c, c); !strings.Contains(printed, c.Identity.Key().NKey()) || strings.Contains(printed, "7 7 7") {
		t.Errorf("printing it shows %s", printed)
	}
}

// A credential can be masked by CI systems, and survives what they, shells and editors do to it.
func TestCredentialAsPeopleStoreIt(t *testing.T) {
	text, f := newCredential(t)
	if !regexp.MustCompile(`^ubc_[a-z2-7]+$`).MatchString(text) {
		t.Fatal(text)
	}
	utf16 := "\xff\xfe" + strings.Join(strings.Split(text+"\r\n", ""), "\x00") + "\x00"
	wrapped := regexp.MustCompile(`.{76}`).ReplaceAllString(text, "$0\r\n  ")
	for _, stored := range []string{text, text + "\n", text + "\r\n", `"` + text + "\"\n", "'" + text + "'", "\ufeff " + text, utf16, wrapped} {
		c, err := ParseCredential([]byte(stored))
		if err != nil || c.Profile.CA != inlineCA(f.Certificate()) || !slices.Equal(c.Profile.APIURLs, []string{f.URL}) {
			t.Errorf("%.20q...: %+v, %v", stored, c, err)
		}
	}
}

// Wherever a credential is cut off or altered, the error says so, and repeats none of it.
func TestDamagedCredentialIsRefused(t *testing.T) {
	text, _ := newCredential(t)
	for n := len(bus.CredentialPrefix); n < len(text)-1; n++ {
		other := map[bool]string{true: "b", false: "a"}[text[n] == 'a']
		for _, damaged := range []string{text[:n], text[:n] + other + text[n+1:]} {
			_, err := ParseCredential([]byte(damaged))
			want := fmt.Sprintf("the credential is cut off or altered: it has %d characters, and its checksum is wrong", len(damaged))
			if bus.CodeOf(err) != bus.Invalid || err.Error() != want {
				t.Fatalf("at %d: %v", n, err)
			}
		}
	}
	later := append([]byte{credentialVersion + 1}, make([]byte, 40)...)
	later = binary.BigEndian.AppendUint32(later, crc32.ChecksumIEEE(later))
	utf16WithoutMark := strings.Join(strings.Split(text, ""), "\x00") + "\x00"
	for stored, want := range map[string]string{
		"":                          "is empty",
		"\"\"\n":                    "is empty",
		text[10:]:                   "this is not a credential",
		credentialSeed:              "this is not a credential",
		utf16WithoutMark:            "save it as UTF-8",
		"$CI_SECRET":                "the name of a variable",
		"UNIBUS_CREDENTIAL=" + text: "other text before",
		text + "\n" + text:          "cut off or altered",
		"ubc_" + secrets.Encoding.EncodeToString(later): "from a later release",
	} {
		_, err := ParseCredential([]byte(stored))
		requireError(t, err, bus.Invalid, want)
	}
}

// A file without a certificate must not become a credential that trusts the system's CAs.
func TestCredentialNeedsItsCA(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ca.crt")
	requireNoError(t, os.WriteFile(file, []byte("nothing"), 0o600))
	_, err := FormatCredential(Profile{APIURLs: []string{"https://a"}, NATSURLs: []string{"tls://a"}, CA: file}, []byte(credentialSeed))
	requireError(t, err, bus.Invalid, "holds no certificate")
}

// Environment takes a credential from the variable, a pipe or a file. Its client follows the nodes, and writes nothing.
func TestEnvironmentWithCredential(t *testing.T) {
	text, _ := newCredential(t)
	file, home := filepath.Join(t.TempDir(), "ci"), t.TempDir()
	requireNoError(t, os.WriteFile(file, []byte(text+"\n"), 0o600))
	t.Chdir(home)
	const bystander = `{"api_urls":["https://127.0.0.1:2"],"nats_urls":["tls://127.0.0.1:2"]}`
	requireNoError(t, os.WriteFile(profileFile, []byte(bystander), 0o600))
	pipe := func() string {
		r, w, err := os.Pipe()
		requireNoError(t, err)
		t.Cleanup(func() { _ = r.Close() })
		_, err = w.WriteString(text + "\n")
		requireNoError(t, err)
		requireNoError(t, w.Close())
		return fmt.Sprintf("/dev/fd/%d", r.Fd())
	}
	open := func(env map[string]string) (DialConfig, error) {
		env["HOME"] = home
		return Environment(func(name string) string { return env[name] })
	}
	for _, env := range []map[string]string{
		{CredentialVariable: text}, {CredentialVariable: file}, {CredentialVariable: pipe()}, {"UNIBUS_PROFILE": file}, {"UNIBUS_PROFILE": pipe()},
	} {
		cfg, err := open(env)
		requireNoError(t, err)
		_, err = cfg.API.Me(t.Context())
		requireNoError(t, err)
		if urls := cfg.API.cluster.URLs(); len(urls) != 3 || cfg.Identity.Key() != cfg.API.Key() {
			t.Errorf("it knows %v", urls)
		}
		cfg.API.Close()
	}
	left, _ := os.ReadDir(home)
	if stored, _ := os.ReadFile(profileFile); len(left) != 1 || string(stored) != bystander {
		t.Errorf("it has written %v: %s", left, stored)
	}

	for want, env := range map[string]map[string]string{
		"UNIBUS_PROFILE has a credential, which belongs in UNIBUS_CREDENTIAL":  {"UNIBUS_PROFILE": text},
		"UNIBUS_IDENTITY has a credential, which belongs in UNIBUS_CREDENTIAL": {"UNIBUS_IDENTITY": text},
		"UNIBUS_IDENTITY points to a credential file":                          {"UNIBUS_IDENTITY": file, CredentialVariable: text},
		"both UNIBUS_CREDENTIAL and UNIBUS_PROFILE":                            {"UNIBUS_PROFILE": "bob", CredentialVariable: text},
		"UNIBUS_CREDENTIAL: the credential is cut off":                         {CredentialVariable: text[:255]},
		"UNIBUS_CREDENTIAL: this is not a credential":                          {CredentialVariable: "some/other+secret"},
	} {
		_, err := open(env)
		requireError(t, err, bus.Invalid, want)
	}
	requireNoError(t, os.Chmod(file, 0o644))
	_, err := open(map[string]string{"UNIBUS_PROFILE": file})
	requireError(t, err, bus.Invalid, "others can read")
}

// No content of a credential with a right checksum makes the parser panic, or gives a profile without addresses.
func FuzzParseCredential(f *testing.F) {
	data, _ := secrets.Encoding.DecodeString(storedCredential[len(bus.CredentialPrefix):])
	f.Add(data[:len(data)-crc32.Size])
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = ParseCredential(data)
		data = binary.BigEndian.AppendUint32(slices.Clone(data), crc32.ChecksumIEEE(data))
		c, err := ParseCredential([]byte(bus.CredentialPrefix + secrets.Encoding.EncodeToString(data)))
		if err == nil && (len(c.Profile.APIURLs) == 0 || c.Profile.CA == "" || c.Identity == nil) {
			t.Errorf("%+v", c)
		}
	})
}
