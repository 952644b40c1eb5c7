package oldcluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"golang.org/x/text/encoding/unicode"

	"unibus.internal/bus"
)

// A login is a URL or a context, and neither its name nor an error has its secret.
func TestResolve(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"old": `{"url": "tls://a:1,b:2", "user": "u", "password": "hunter2"}`, "broken": `{"password": hunter2}`, "proxy": `{"socks_proxy": "x"}`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name+".json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for from, want := range map[string]string{
		"nats://u:hunter2@a:1":   "nats://a:1",
		"hunter2@a:1":            "nats://a:1",
		"old":                    "tls://a:1,nats://b:2",
		"missing":                "has no context",
		"broken":                 "not valid JSON",
		"proxy":                  "SOCKS",
		"nats://u:hunter2/x@a:1": "--from needs a URL",
		"nats://hunter2/x@a:1":   "--from needs a URL",
		"nats://hunter2,x@a:1":   "--from needs a URL",
		"":                       "such as USER:PASSWORD@HOST",
	} {
		login, err := Source{From: from}.Resolve(dir)
		got := fmt.Sprint(err)
		if err == nil {
			got = login.String()
		}
		if printed := bus.RedactSecrets(got); printed != got {
			t.Errorf("%s: the message is printed as %s", from, printed)
		}
		if !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %s, want %s", from, got, want)
		}
	}
}

// PowerShell saves the output of nsc as UTF-16.
func TestCredentialFilesSavedOnWindows(t *testing.T) {
	const seed = "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY"
	const creds = "-----BEGIN NATS USER JWT-----\r\neyJ0.eyJq.c2ln\r\n------END NATS USER JWT------\r\n\r\n" +
		"-----BEGIN USER NKEY SEED-----\r\n" + seed + "\r\n------END USER NKEY SEED------\r\n"
	pair, err := nkeys.FromSeed([]byte(seed))
	if err != nil {
		t.Fatal(err)
	}

	for _, text := range []string{seed + "\r\n", creds} {
		wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
		for _, saved := range []string{text, "\uFEFF" + text, wide} {
			var login Login
			login.settings.Creds = filepath.Join(t.TempDir(), "old.creds")
			if err := os.WriteFile(login.settings.Creds, []byte(saved), 0o600); err != nil {
				t.Fatal(err)
			}
			options, err := login.options()
			if err != nil {
				t.Fatalf("%q: %v", saved, err)
			}

			var applied nats.Options
			if err := options[len(options)-1](&applied); err != nil {
				t.Fatalf("%q: %v", saved, err)
			}
			signature, err := applied.SignatureCB([]byte("nonce"))
			if err != nil || pair.Verify([]byte("nonce"), signature) != nil {
				t.Errorf("%q: the login can't sign: %v", saved, err)
			}
		}
	}
}
