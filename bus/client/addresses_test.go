package client

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus/wire/protocol"
)

// announce returns a header for nodes that are given as NAME=HOST.
func announce(nodes string) string {
	var entries []string
	for node := range strings.FieldsSeq(nodes) {
		name, host, _ := strings.Cut(node, "=")
		entries = append(entries, name+" https://"+host+" tls://"+host)
	}
	return strings.Join(entries, ", ")
}

func TestProfileFollowsNodes(t *testing.T) {
	const three = "n1=a n2=b n3=c"
	for name, c := range map[string]struct {
		hosts         string
		announcements []string
		want          string
	}{
		"one address is enough":      {"b", []string{three}, "b a c"},
		"a node moves":               {"a b c", []string{three, "n1=a n2=x n3=c"}, "a x c"},
		"two nodes swap":             {"a b c", []string{three, "n1=b n2=a n3=c"}, "a b c"},
		"a node is replaced":         {"a b c", []string{three, "n1=a n3=c n4=x"}, "a c x"},
		"a node has not heard of n3": {"a b c", []string{three, "n1=a n2=b"}, "a b c"},
		"moved before it was known":  {"a b c", []string{"n1=a n2=x n3=y"}, "a b c x y"},
		"only a load balancer":       {"lb", []string{three}, "lb"},
		"a load balancer and a node": {"lb a", []string{three, "n1=x n2=b n3=c"}, "lb x b c"},
		"a damaged header":           {"a", []string{"n1=a n2=b/path n3=c"}, "a"},
	} {
		var p Profile
		for host := range strings.FieldsSeq(c.hosts) {
			p.APIURLs, p.NATSURLs = append(p.APIURLs, "https://"+host), append(p.NATSURLs, "tls://"+host)
		}
		for _, nodes := range c.announcements {
			p, _ = p.withNodes(parseNodes(announce(nodes)))
		}
		api := strings.ReplaceAll(strings.Join(p.APIURLs, " "), "https://", "")
		if servers := strings.ReplaceAll(strings.Join(p.NATSURLs, " "), "tls://", ""); api != c.want || servers != c.want {
			t.Errorf("%s: %s and %s, want %s", name, api, servers, c.want)
		}
	}
}

func TestWhichClientsLearnAddresses(t *testing.T) {
	own := Profile{Dir: t.TempDir(), CA: "ca.crt"}
	system, fixed := own, own
	system.CA, fixed.FixedAddresses = protocol.SystemCA, true
	if newAddressBook(own, nil) == nil || newAddressBook(system, nil) != nil || newAddressBook(fixed, nil) != nil {
		t.Error("only a profile with a CA of its own, and without fixed addresses, may learn")
	}
	system.APIURLs = []string{"https://a"}
	for url, ofProfile := range map[string]bool{"https://a": true, "https://other": false} {
		c, err := New(Config{URLs: []string{url}, CAFile: system.CA, Identity: newIdentity(t), Profile: system})
		if err != nil || (c.cluster.Routes.File != "") != ofProfile {
			t.Errorf("a client of %s, with a profile of https://a: %v", url, err)
		}
	}
}

// profile.json keeps its mode and the keys of later releases. A read-only one stays as it is.
func TestStoreNodes(t *testing.T) {
	for mode, changes := range map[os.FileMode]bool{0o640: true, 0o400: false} {
		dir := t.TempDir()
		file := filepath.Join(dir, profileFile)
		if err := os.WriteFile(file, []byte(`{"api_urls":["https://a"],"nats_urls":["tls://a"],"ca":"ca.crt","later":7}`), mode); err != nil {
			t.Fatal(err)
		}
		before, _ := os.Stat(file)
		_ = storeNodes(dir, parseNodes(announce("n1=a n2=b n3=c")))
		data, _ := os.ReadFile(file)
		after, _ := os.Stat(file)
		if text := string(data); strings.Contains(text, "tls://c") != changes || !strings.Contains(text, `"later"`) ||
			!strings.Contains(text, `"ca.crt"`) || after.Mode() != before.Mode() {
			t.Errorf("mode %o becomes %o: %s", mode, after.Mode(), text)
		}
	}
}

// No header leaves a profile without addresses, or gives it one that a client refuses.
func FuzzNodesHeader(f *testing.F) {
	f.Add(announce("n1=a n2=[::1]:1 n3=c"))
	f.Add("n1 https://x, n2 https://y, n3 https://z")
	f.Fuzz(func(t *testing.T, header string) {
		p, _ := Profile{APIURLs: []string{"https://a"}, NATSURLs: []string{"tls://a"}}.withNodes(parseNodes(announce("n1=a")))
		p, _ = p.withNodes(parseNodes(header))
		if _, err := New(Config{URLs: p.APIURLs, Identity: newIdentity(t)}); err != nil || len(p.NATSURLs) == 0 {
			t.Fatalf("%q makes %+v: %v", header, p, err)
		}
	})
}
