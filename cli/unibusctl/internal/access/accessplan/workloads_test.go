package accessplan

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

const testKeySet = `{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"one","x":"O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik"}]}`

// addWorkload adds the issuer prod, and the machine m with the account shop and the workload login k8s.
func (s *shop) addWorkload() {
	s.user("m").Machine = true
	s.grant("m", fullRights)
	s.Issuers = []bus.IssuerInfo{{Name: "prod", URL: "https://k.example", Logins: 1}}
	s.Workloads = []bus.WorkloadInfo{{
		Handle: "m", NKey: s.user("m").SignPub.NKey(),
		ID: tokenIDPadding + "01", Name: "k8s", Issuer: "prod", Account: "shop", Claims: []bus.Claim{{Name: "sub", Value: "a"}},
	}}
}

func TestPlanOfWorkloads(t *testing.T) {
	const issuer, account = "issuers: {prod: {url: 'https://k.example'}}\n", "accounts: {shop: {users: {m: full}}}\n"
	users := func(logins string) string {
		return "users: {root: {key: @root, role: admin}, m: {key: @m, machine: true, workload_logins: {" + logins + "}}}\n"
	}
	login := func(claims string) string {
		return users("k8s: {issuer: prod, account: shop, claims: {" + claims + "}}")
	}
	fresh := func(s *shop) { s.Issuers, s.Workloads, s.Grants = nil, nil, nil }
	checkScreens(t, (*shop).addWorkload, map[string]screenCase{
		"the same":        {nil, issuer + account + login("sub: a"), pruneAll, ""},
		"without --prune": {nil, users(""), Options{}, ""},
		"all new": {fresh, issuer + account + login("sub: a"), Options{}, "...+ create workload login k8s of m  " + WideningMark +
			"\n    issuer prod\n    account shop\n    claim sub=a"},
		"narrower": {nil, login("sub: a, ref: 7"), Options{}, "...~ change workload login k8s of m\n    + claim ref=7\n"},
		"wider":    {nil, login("sub: b"), Options{}, "...of m  " + WideningMark + "\n    - claim sub=a\n    + claim sub=b\n"},
		"revoked":  {func(s *shop) { s.Workloads[0].Ended = bus.TokenRevoked }, login("sub: a"), Options{}, "...it has ended before (revoked)"},
		"pruned": {
			nil, account + users(""), pruneAll,
			"- revoke workload login k8s of m\n    issuer prod\n    account shop\n    claim sub=a\n- remove issuer prod",
		},
		"issuer in use": {nil, account + login("sub: a"), pruneAll, "issuer prod is not in the file, and stays for the workload logins of m"},
		"pasted keys":   {nil, "issuers: {prod: {url: 'https://k.example', keys: '" + testKeySet + "'}}", Options{}, "...+ pasted key one"},
		"a person":      {nil, "users: {m: {key: @m}}", Options{}, "...ends for good: workload login k8s of m for account shop"},
		"withdrawn key": {
			func(s *shop) { s.Issuers[0].Keys = []bus.IssuerKey{{ID: "old"}} },
			"issuers: {prod: {url: 'https://k.example', keys: '" + testKeySet + "'}}",
			Options{},
			"...key old stop working for 1 workload login",
		},
		"pull requests": {nil, login("sub: 'repo:a/b:ref:main', repository_id: 7"), Options{}, "...pull requests may log in too: name event_name"},
		"another URL":   {nil, "issuers: {prod: {url: 'https://other.example'}}", Options{}, "...its URL must stay"},
		"no grant":      {nil, "accounts: {shop: {}}\n" + login("sub: a"), pruneAll, "...needs a grant"},
		"no issuer":     {fresh, account + login("sub: a"), Options{}, "...which is not defined in the file or in the cluster"},
		"anybody":       {nil, login("ref: main"), Options{}, "...anybody with a token"},
		"a name":        {nil, login("sub: 'repo:a/b:pull_request'"), Options{}, "...a stranger could get"},
		"no value":      {nil, login("sub: a, ref: "), Options{}, "...ref has no value"},
		"a temporary admin": {
			func(s *shop) { s.user("root").ExpiresAt = inDays(3) }, login("sub: b"), Options{}, "...blocked: you may not make all of these changes",
		},
	})
}

// An export has the issuers and the workload logins that work, and applying it with --prune changes nothing.
func TestExportOfWorkloads(t *testing.T) {
	s := newShop()
	s.addWorkload()
	keys, err := bus.ParseIssuerKeys([]byte(testKeySet))
	if err != nil {
		t.Fatal(err)
	}
	s.Issuers[0].Pasted, s.Issuers[0].Keys = true, keys
	s.Workloads[0].Claims = []bus.Claim{{Name: "ref_protected", Value: "true"}, {Name: "repository_id", Value: "074"}}
	s.Workloads[0].MaxSessionSeconds = 5400
	ended := s.Workloads[0]
	ended.Name, ended.Ended = "old", bus.TokenRevoked
	s.Workloads = append(s.Workloads, ended)
	text, err := Export(s.State).Bytes()
	if got := s.screen(string(text), pruneAll); err != nil || got != "" || !strings.Contains(string(text), "k8s:") {
		t.Errorf("%v\n%s\n%s", err, text, got)
	}
	if err := validateBySchema(t, string(text)); err != nil {
		t.Errorf("the schema: %v", err)
	}
}

// The file of keys is found beside the access file. An empty key file does not make the nodes fetch the keys.
func TestKeysFromAFile(t *testing.T) {
	dir := t.TempDir()
	for content, want := range map[string]string{testKeySet: "", "": "access.yaml:2: the keys of issuer prod"} {
		if err := os.WriteFile(filepath.Join(dir, "jwks.json"), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := accessfile.ParseNamed(filepath.Join(dir, "access.yaml"), strings.NewReader("version: 3\nissuers: {prod: {url: 'https://k.example', keys: jwks.json}}"))
		if err != nil && (want == "" || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v", content, err)
		}
		if err == nil && (want != "" || !strings.Contains(string(f.Issuers["prod"].Keys), `"kid":"one"`)) {
			t.Errorf("%q: %+v", content, f.Issuers)
		}
	}
}

// A key set, and an access file with an issuer's CA, work as Notepad and PowerShell save them.
func TestIssuerFilesFromWindows(t *testing.T) {
	const ca = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
	const file = "version: 3\nissuers:\n  prod:\n    url: https://k.example\n    keys: jwks.json\n    ca: |\n" +
		"      -----BEGIN CERTIFICATE-----\n      MIIB\n      -----END CERTIFICATE-----\n"
	dir := t.TempDir()
	parse := func(keys, file string) (accessfile.File, error) {
		if err := os.WriteFile(filepath.Join(dir, "jwks.json"), []byte(keys), 0o600); err != nil {
			t.Fatal(err)
		}
		return accessfile.ParseNamed(filepath.Join(dir, "access.yaml"), strings.NewReader(file))
	}

	withMark := func(text string) string { return "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n") }
	for name, encode := range map[string]func(string) string{
		"UTF-8":     withMark,
		"UTF-16 LE": func(text string) string { return encodeUTF16(binary.LittleEndian, withMark(text)) },
		"UTF-16 BE": func(text string) string { return encodeUTF16(binary.BigEndian, withMark(text)) },
	} {
		f, err := parse(encode(testKeySet+"\n"), encode(file))
		if issuer := f.Issuers["prod"]; err != nil || !strings.Contains(string(issuer.Keys), `"kid":"one"`) || issuer.CA != ca {
			t.Errorf("%s: %+v, %v", name, issuer, err)
		}
	}

	// UTF-16 without a byte order mark is rejected with the fix.
	_, keysErr := parse(encodeUTF16(binary.LittleEndian, testKeySet), file)
	_, fileErr := parse(testKeySet, encodeUTF16(binary.LittleEndian, file))
	for _, err := range []error{keysErr, fileErr} {
		if err == nil || !strings.Contains(err.Error(), "save it as UTF-8") {
			t.Errorf("without a byte order mark: %v", err)
		}
	}
}
