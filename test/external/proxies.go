package external

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
)

// Proxies starts HAProxy, nginx, Caddy and Traefik in front of the nodes, those that are installed.
// It returns their ports by name.
func Proxies(t testing.TB, c *cluster.Cluster) map[string]int {
	t.Helper()
	ports := map[string]int{}
	for _, program := range []string{"haproxy", "nginx", "caddy", "traefik"} {
		switch {
		case findProgram(program) == "":
			t.Logf("there is no %s (make tools)", program)
		case program == "haproxy":
			ports[program], _, _ = HAProxy(t, c)
		default:
			front := loopbackFront(t, c)
			startProxy(t, c, program, front)
			ports[program] = front.Port
		}
	}
	return ports
}

// startProxy starts caddy, nginx or traefik in front of the nodes, with the configuration from
// docs/reference/other-load-balancers.md.
func startProxy(t testing.TB, c *cluster.Cluster, program string, front Front) {
	t.Helper()
	path := findProgram(program)
	dir := t.TempDir()
	api := func(i int) string { return strings.TrimPrefix(c.APIURL(i), "https://") }
	const examples = "docs/reference/other-load-balancers.md"
	lines := func(language, first string) string {
		page := regexp.MustCompile("(?s)```" + language + "\n(" + first + ".*?)```").FindStringSubmatch(cluster.ReadRepositoryFile(t, examples))
		if page == nil {
			t.Fatalf("%s has no lines for %s", examples, program)
		}
		return strings.NewReplacer(
			"192.0.2.1:8470", api(1), "192.0.2.2:8470", api(2), "192.0.2.3:8470", api(3), "/etc/unibus/tls/client-ca.crt", c.CA(),
			"/etc/ssl/bus.crt", front.Cert, "/etc/ssl/bus.key", front.Key,
			"listen 443", "listen "+front.Address(), `":443"`, `"`+front.Address()+`"`, "/etc/traefik", dir,
			"bus.corp.net {", fmt.Sprintf("%s:%d {", front.Name, front.Port), "bus.corp.net", front.Name,
		).Replace(page[1])
	}
	write := func(name, text string) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	switch program {
	case "nginx":
		temporary := ""
		for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
			temporary += kind + "_temp_path " + filepath.Join(dir, kind) + ";\n"
		}
		Start(t, path, "-p", dir, "-c", write("nginx.conf",
			"daemon off; master_process off; pid "+dir+"/pid; error_log stderr;\nevents {}\nhttp {\naccess_log off;\n"+temporary+lines("nginx", "upstream")+"}\n"))
	case "caddy":
		Start(t, path, "run", "--adapter", "caddyfile", "--config",
			write("Caddyfile", "{\n\tadmin off\n\tauto_https disable_redirects\n\tdefault_bind "+front.Host+"\n\tdefault_sni "+front.Name+"\n\tstorage file_system "+dir+"\n}\n"+lines("caddyfile", "bus")))
	case "traefik":
		write("unibus.yml", lines("yaml", "http:"))
		Start(t, path, "--configFile="+write("traefik.yml", lines("yaml", "entryPoints:")))
	default:
		t.Fatalf("no lines for %s", program)
	}
}
