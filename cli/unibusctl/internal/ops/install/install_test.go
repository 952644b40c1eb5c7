package install

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

func TestPrivateNetworks(t *testing.T) {
	for _, c := range []struct{ name, addresses, want string }{ // N is the number of the machine
		{"only public", "eth0=198.18.0.N/24", "[]"},
		{"a second network first", "eth0=10.7.0.N/24 eth1=10.8.0.N/24", "[[10.8.0.1 10.8.0.2 10.8.0.3] [10.7.0.1 10.7.0.2 10.7.0.3]]"},
		{"a subnet in each zone", "ens5=172.31.N.9/24", "[[172.31.1.9 172.31.2.9 172.31.3.9]]"},
		{"single addresses", "ens10=10.0.0.N/32", "[[10.0.0.1 10.0.0.2 10.0.0.3]]"},
		{"containers", "docker0=172.17.0.1/16 cni0=10.42.N.1/24", "[]"},
		{"the same address everywhere", "eth0=10.0.2.15/24", "[]"},
		{"a VPN last", "tailscale0=100.7N.0.1/32 eth0=10.7.0.N/24", "[[10.7.0.1 10.7.0.2 10.7.0.3] [100.71.0.1 100.72.0.1 100.73.0.1]]"},
		{"IPv6", "wg0=fd00::N/64", "[[fd00::1 fd00::2 fd00::3]]"},
	} {
		var machines []*remote.Machine
		for _, number := range []string{"1", "2", "3"} {
			m := &remote.Machine{}
			for word := range strings.FieldsSeq(strings.ReplaceAll(c.addresses, "N", number)) {
				name, prefix, _ := strings.Cut(word, "=")
				m.Addresses = append(m.Addresses, remote.InterfaceAddress{Interface: name, Prefix: netip.MustParsePrefix(prefix)})
			}
			machines = append(machines, m)
		}
		if got := fmt.Sprint(privateNetworks(machines, []string{"10.7.0.1"})); got != c.want {
			t.Errorf("%s: %s", c.name, got)
		}
	}
}

func TestOnlyEmptyAndOwnMachinesAreInstalled(t *testing.T) {
	states := map[string]struct {
		owner    owner
		name     string
		hasStore bool
	}{
		"empty":     {nobody, "", false},
		"partial":   {thisCluster, "", false},
		"staged":    {thisCluster, "n1", false},
		"started":   {thisCluster, "n1", true},
		"foreign":   {anotherCluster, "n1", false},
		"keyless":   {nobody, "n1", false},
		"only-data": {nobody, "", true},
	}
	for words, isAllowed := range map[string]bool{
		"empty empty empty": true, "staged partial empty": true, "started staged staged": true, "started started started": true,
		"empty empty foreign": false, "staged staged foreign": false, "empty keyless empty": false,
		"only-data only-data only-data": false, "started started empty": false,
	} {
		var machines []*remote.Machine
		var owners []owner
		for word := range strings.FieldsSeq(words) {
			s := states[word]
			machines = append(machines, &remote.Machine{Name: s.name, Host: &remote.Host{}, HasStore: s.hasStore})
			owners = append(owners, s.owner)
		}
		switch err := checkOwners(machines, owners); {
		case isAllowed && err != nil:
			t.Errorf("%s: %v", words, err)
		case !isAllowed && err == nil:
			t.Errorf("%s: would be overwritten", words)
		}
	}
}

func TestKeysAppearWholeAndOnce(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "secrets")
	write := func(text string, failure error) error {
		return fillIfEmpty(dir+"/", func(dir string) error {
			return errors.Join(os.WriteFile(filepath.Join(dir, "key"), []byte(text), 0o600), failure)
		})
	}
	if err := write("half", errors.New("no space")); err == nil || localfile.Exists(dir) {
		t.Fatalf("half a directory is left: %v", err)
	}
	if err := errors.Join(write("first", nil), write("second", nil)); err != nil {
		t.Fatal(err)
	}
	if got, _ := os.ReadFile(filepath.Join(dir, "key")); string(got) != "first" {
		t.Errorf("the key was replaced: %q", got)
	}
}
