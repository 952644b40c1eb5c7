package scrape

import "testing"

const (
	hashOfABC   = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
	hashOfEmpty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
)

func TestAccessAllows(t *testing.T) {
	for _, c := range []struct {
		name, file, secret string
		want               bool
	}{
		{"the secret", `{"secret_sha256":["` + hashOfABC + `"]}`, "abc", true},
		{"the second of two", `{"secret_sha256":["00","` + hashOfABC + `"]}`, "abc", true},
		{"another secret", `{"secret_sha256":["` + hashOfABC + `"]}`, "abd", false},
		{"the hash itself", `{"secret_sha256":["` + hashOfABC + `"]}`, hashOfABC, false},
		{"the hash of an unset variable", `{"secret_sha256":["` + hashOfEmpty + `"]}`, "", false},
		{"no hashes", `{}`, "abc", false},
		{"a damaged file", `{"secret_sha256":["` + hashOfABC + `"],"authcallout_port":"x"}`, "abc", false},
	} {
		a, _ := ParseAccess([]byte(c.file))
		if got := a.Allows(c.secret); got != c.want {
			t.Errorf("%s: allowed is %t", c.name, got)
		}
	}
}
