package nodes

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// plausibleSetting is a value that an operator might give a top-level setting of nats-server.
type plausibleSetting struct {
	value       string // DIR stands for a writable directory
	cause       string // part of the finding that rejects it; "" if unibus accepts it
	isGenerated bool   // unibus generates this setting too, and the operator may override it
}

// plausibleSettings has an entry for each top-level setting, under the first name that the server's source gives it.
func plausibleSettings() map[string]plausibleSetting {
	const (
		byChance        = "would pick one at random"
		staticAccounts  = "turns the static accounts and the auth callout off"
		unknownListener = "opens a listener"
		resolver        = "belongs to an account resolver"
		publicMonitor   = "without a password"
		account         = "ADMB7RU5SDIQ6XNGYLVOVJTFBZS5FQVBJT6SVSTBSFEKIYHG7ZNKRPMF"
	)
	return map[string]plausibleSetting{
		"feature_flags":          {value: "{ js_ack_fc_v2: false, js_snapshot_sources: true, js_api_reply_v2: true }", isGenerated: true},
		"lame_duck_duration":     {value: `"45s"`, isGenerated: true},
		"lame_duck_grace_period": {value: `"10s"`, isGenerated: true},
		"max_connections":        {value: "20000", isGenerated: true},
		"max_control_line":       {value: "8192", isGenerated: true},
		"max_payload":            {value: "8MB", isGenerated: true},
		"max_subscriptions":      {value: "100000", isGenerated: true},
		"ping_interval":          {value: `"1m"`, isGenerated: true},
		"ping_max":               {value: "3", isGenerated: true},
		"write_deadline":         {value: `"5s"`, isGenerated: true},

		"allowed_algorithms":      {value: `["ed25519"]`},
		"connect_error_reports":   {value: "60"},
		"debug":                   {value: "true"},
		"disable_sublist_cache":   {value: "true"},
		"logfile":                 {value: `"DIR/nats.log"`},
		"logfile_max_num":         {value: "5"},
		"logfile_size_limit":      {value: "100MB"},
		"logtime":                 {value: "true"},
		"logtime_utc":             {value: "true"},
		"max_closed_clients":      {value: "1000"},
		"max_connect_line":        {value: "16KB"},
		"max_pending":             {value: "10MB"},
		"max_sub_tokens":          {value: "20"},
		"max_traced_msg_len":      {value: "256"},
		"no_fast_producer_stall":  {value: "true"},
		"ocsp":                    {value: "true"},
		"ocsp_cache":              {value: "true"},
		"pidfile":                 {value: `"DIR/nats.pid"`},
		"ports_file_dir":          {value: `"DIR"`},
		"prof_block_rate":         {value: "1000000"},
		"proxy_protocol":          {value: "true"},
		"reconnect_error_reports": {value: "5"},
		"remote_syslog":           {value: `"udp://127.0.0.1:514"`},
		"server_tags":             {value: `["region:eu"]`},
		"syslog":                  {value: "true"},
		"trace":                   {value: "true"},
		"trace_headers":           {value: "true"},
		"trace_verbose":           {value: "true"},
		"write_timeout":           {value: "close"},

		"accounts":                 {value: "{ APP { users: [{ user: app, password: secret }] } }", cause: "has no valid nkey"},
		"allow_non_tls":            {value: "true", cause: "without TLS"},
		"authorization":            {value: "{ timeout: 30 }", cause: "there is no auth_callout"},
		"client_advertise":         {value: `"nats.example.com:4222"`, cause: "clients would be sent elsewhere"},
		"cluster":                  {value: "{ name: east, port: 6222 }", cause: "cluster.pool_size is not -1"},
		"default_js_domain":        {value: "{ WAIT: hub }", cause: "adds mappings"},
		"default_sentinel":         {value: `"eyJ0"`, cause: "without a key of their own"},
		"gateway":                  {value: "{ name: east, port: 7222 }", cause: unknownListener},
		"host":                     {value: `"0.0.0.0"`, cause: byChance},
		"http":                     {value: "8222", cause: publicMonitor},
		"http_base_path":           {value: `"/nats"`, cause: "would not find the monitor"},
		"http_port":                {value: "8222", cause: publicMonitor},
		"https":                    {value: `"127.0.0.1:8443"`, cause: "plain HTTP"},
		"https_port":               {value: "8443", cause: publicMonitor},
		"jetstream":                {value: `{ store_dir: "DIR", max_file_store: 100GB }`, cause: "sync_interval is not always"},
		"leaf":                     {value: "{ port: 7422 }", cause: unknownListener},
		"listen":                   {value: `"0.0.0.0:4222"`, cause: "says port"},
		"mappings":                 {value: `{ "a.>": "b.>" }`, cause: "has mappings that unibus has not rendered"},
		"mqtt":                     {value: "{ port: 1883 }", cause: unknownListener},
		"no_auth_user":             {value: "guest", cause: "without a key"},
		"no_header_support":        {value: "true", cause: "needs message headers"},
		"no_system_account":        {value: "true", cause: "neither be watched nor closed"},
		"operator":                 {value: `"DIR/operator.jwt"`, cause: staticAccounts},
		"port":                     {value: "4222", cause: byChance},
		"prof_port":                {value: "6060", cause: "profiler"},
		"proxies":                  {value: "placeholder", cause: "crashes the server"}, // rejected by name; a valid value would be harmful
		"resolver":                 {value: "MEMORY", cause: staticAccounts},
		"resolver_pinned_accounts": {value: "[" + account + "]", cause: resolver},
		"resolver_preload":         {value: "{ " + account + `: "eyJ0" }`, cause: resolver},
		"resolver_tls":             {value: "{ timeout: 5 }", cause: resolver},
		"server_metadata":          {value: "{ region: eu }", cause: "replaces the generated block"},
		"server_name":              {value: "nats-1", cause: "there is no node"},
		"store_dir":                {value: `"DIR"`, cause: "already sets the directory"},
		"system_account":           {value: "ADMIN", cause: "is not SYS"},
		"tls":                      {value: `{ cert_file: "DIR/cert.pem", key_file: "DIR/key.pem" }`, cause: "clients trust the client CA alone"},
		"trusted":                  {value: "[]", cause: staticAccounts},
		"websocket":                {value: "{ port: 8080, no_tls: true }", cause: unknownListener},
	}
}

func (s plausibleSetting) line(key, dir string) string {
	return key + ": " + strings.ReplaceAll(s.value, "DIR", dir) + "\n"
}

// topLevelSettings returns the names of each top-level setting, from the source of the nats-server that we ship.
func topLevelSettings(t *testing.T) (settings [][]string) {
	t.Helper()
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/nats-io/nats-server/v2").Output()
	team.NoError(t, err)
	source, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "server", "opts.go"))
	team.NoError(t, err)

	// The settings are the cases of the function's outermost switch.
	_, function, _ := strings.Cut(string(source), "func (o *Options) processConfigFileLine(")
	function, _, _ = strings.Cut(function, "\n}\n")
	for _, match := range regexp.MustCompile(`(?m)^\tcase "([^:]+)":`).FindAllStringSubmatch(function, -1) {
		settings = append(settings, regexp.MustCompile(`\w+`).FindAllString(match[1], -1))
	}
	return settings
}

// Somebody has decided about each top-level setting of the nats-server that we ship. For a new one, check whether
// unibusctl must reject it, and add it to plausibleSettings and to otherServerSettings in package oldconf.
func TestEveryServerSettingIsKnown(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	unmatched := plausibleSettings()
	for _, names := range topLevelSettings(t) {
		if _, isKnown := unmatched[names[0]]; !isKnown {
			t.Errorf("nats-server has the setting %s, which is missing from plausibleSettings", names[0])
		}
		delete(unmatched, names[0])
	}

	for name := range unmatched {
		t.Errorf("plausibleSettings has %s, which is no setting of nats-server", name)
	}
}

// mixCase returns name with its first letter and random others in upper case.
func mixCase(random *rand.Rand, name string) string {
	letters := []rune(name)
	for i, letter := range letters {
		if i == 0 || random.IntN(2) == 0 {
			letters[i] = unicode.ToUpper(letter)
		}
	}
	return string(letters)
}

// Each top-level setting of nats-server, under each of its names and in any case, is either rejected with its cause, or
// gives a configuration that the server reads the same way every time. That holds for nats.conf and for local.conf.
func TestEverySettingIsRejectedOrStable(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	random := rand.New(rand.NewPCG(tier.Seed(t), 0))
	c := cluster.Start(t, cluster.Options{NoWait: true, Start: []int{}})
	dir := t.TempDir()
	etc := filepath.Join(dir, "n1")
	natsConf := filepath.Join(filepath.Dir(c.Inventory()), "nats.conf")
	localConf := filepath.Join(etc, "nats", "conf.d", "local.conf")

	render := func(text string) {
		team.NoError(t, os.WriteFile(natsConf, []byte(text), 0o600))
		team.MustSucceed(t, c.CLI("config", "render", "--inventory", c.Inventory(), "--secrets", c.Secrets(), "--pki", c.PKI(),
			"--node", "n1", "--out", etc, "--etc", etc))
	}
	check := func(file, line, cause string) {
		const exitCritical = 2
		result := c.CLI("config", "check", "--dir", etc, "--inventory", c.Inventory())
		switch {
		case cause != "" && (result.Code != exitCritical || !strings.Contains(result.Stdout, cause)):
			t.Errorf("%s with %s: exit %d, want a critical finding with %q:\n%s", file, line, result.Code, cause, result.Stdout)
		case cause == "" && result.Code >= exitCritical:
			t.Errorf("%s with %s: exit %d, want it accepted:\n%s%s", file, line, result.Code, result.Stdout, result.Stderr)
		case cause == "":
			wantReloadsOfUnchangedFile(t, c, etc, line)
		}
	}

	settings := topLevelSettings(t)
	for _, names := range settings {
		setting := plausibleSettings()[names[0]]
		for _, name := range names {
			for _, key := range []string{name, strings.ToUpper(name), mixCase(random, name)} {
				render(setting.line(key, dir))
				check("nats.conf", setting.line(key, dir), setting.cause)
			}
		}
	}

	// unibus doesn't render anything from local.conf, so only the usual spelling overrides a generated setting there.
	render("")
	for _, names := range settings {
		setting := plausibleSettings()[names[0]]
		for _, name := range names {
			for _, key := range []string{name, mixCase(random, name)} {
				cause := setting.cause
				if setting.isGenerated && key != names[0] {
					cause = fmt.Sprintf("write %s instead of %s", names[0], key)
				}
				team.NoError(t, os.WriteFile(localConf, []byte(setting.line(key, dir)), 0o600))
				check("local.conf", setting.line(key, dir), cause)
			}
		}
	}
}

// wantReloadsOfUnchangedFile lets nats-server compare a configuration with itself. If a value that can't be reloaded is
// left to chance, about half of these comparisons fail.
func wantReloadsOfUnchangedFile(t *testing.T, c *cluster.Cluster, etc, line string) {
	t.Helper()
	file := filepath.Join(etc, "nats", "nats-server.conf")
	for range 4 {
		server := exec.CommandContext(t.Context(), filepath.Join(c.Bin, "nats-server"), "-t", "-c", file, "--test_reload", file)
		if out, err := server.CombinedOutput(); err != nil {
			t.Errorf("with %s the server refuses to reload the unchanged file: %s", line, out)
			return
		}
	}
}

// A sample of the rejected settings leaves a running cluster alone. With the accepted ones, each in a random spelling, it
// logs in users, stores files and syncs its writes, and all nodes keep the operator's values through many reloads.
func TestSettingsOnLiveCluster(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	random := rand.New(rand.NewPCG(tier.Seed(t), 0))
	r := cluster.NewLocalRunner(t)
	dir := t.TempDir()
	run := func(args ...string) { r.CLI(r.Home, 0, "", args...) }

	// The syslog settings need a daemon, and tracing would fill the disk.
	omitted := []string{"syslog", "remote_syslog", "trace", "trace_headers", "trace_verbose"}
	settings := topLevelSettings(t)
	var natsConf strings.Builder
	for _, names := range settings {
		if setting := plausibleSettings()[names[0]]; setting.cause == "" && !slices.Contains(omitted, names[0]) {
			natsConf.WriteString(setting.line(mixCase(random, names[random.IntN(len(names))]), dir))
		}
	}
	t.Logf("nats.conf:\n%s", &natsConf)

	setConf := func(text string) {
		team.NoError(t, os.WriteFile(filepath.Join(r.Dir, "nats.conf"), []byte(text), 0o600))
	}
	run("local", "up")
	processes := r.Processes()

	rejected := slices.DeleteFunc(slices.Clone(settings), func(names []string) bool { return plausibleSettings()[names[0]].cause == "" })
	for _, i := range random.Perm(len(rejected))[:12] {
		names := rejected[i]
		setConf(plausibleSettings()[names[0]].line(mixCase(random, names[random.IntN(len(names))]), dir))
		r.CLI(r.Home, 1, filepath.Join(r.Dir, "nats.conf"), "local", "up")
	}
	for name, now := range r.Processes() {
		if now.PID != processes[name].PID {
			t.Errorf("a rejected setting has restarted %s", name)
		}
	}

	setConf(natsConf.String())
	run("local", "up")
	run("account", "add", "shop")
	for streams := 21; streams <= 28 && !t.Failed(); streams++ {
		run("account", "set", "shop", "--streams", fmt.Sprint(streams), "--yes") // reloads all servers
		for _, node := range r.Describe().Nodes {
			wantOperatorsValues(t, node.MonitorURL)
		}
	}

	file := filepath.Join(dir, "file")
	team.NoError(t, os.WriteFile(file, make([]byte, 20<<20), 0o600))
	run("room", "create", "ops", "--durable")
	run("room", "pub", "ops", "hello")
	run("room", "put", "ops", file)
	run("room", "get", "ops", "file", filepath.Join(dir, "copy"))

	tokenFile := filepath.Join(dir, "token")
	run("token", "create", "app", "--account", "shop", "--out", tokenFile)
	token, err := os.ReadFile(tokenFile)
	team.NoError(t, err)
	for _, node := range r.Describe().Nodes {
		nc, err := nats.Connect(node.NATSURL, nats.RootCAs(r.Describe().CA), nats.Token(strings.TrimSpace(string(token))), nats.Timeout(cluster.Patience))
		team.NoError(t, err)
		nc.Close()
	}
}

// wantOperatorsValues checks that a server syncs its writes, and runs with the limits of plausibleSettings.
func wantOperatorsValues(t *testing.T, monitorURL string) {
	t.Helper()
	response, err := (&http.Client{Timeout: cluster.Patience}).Get(monitorURL + "/varz")
	team.NoError(t, err)
	defer func() { _ = response.Body.Close() }()

	type limits struct {
		Connections   int `json:"max_connections"`
		Subscriptions int `json:"max_subscriptions"`
		Payload       int `json:"max_payload"`
		ControlLine   int `json:"max_control_line"`
		Pings         int `json:"ping_max"`
	}
	var varz struct {
		limits
		JetStream struct {
			Config struct {
				SyncAlways bool `json:"sync_always"`
			} `json:"config"`
		} `json:"jetstream"`
	}
	team.NoError(t, json.NewDecoder(response.Body).Decode(&varz))

	want := limits{Connections: 20000, Subscriptions: 100000, Payload: 8 << 20, ControlLine: 8192, Pings: 3}
	if varz.limits != want || !varz.JetStream.Config.SyncAlways {
		t.Errorf("%s reports %+v, want %+v and synced writes", monitorURL, varz, want)
	}
}
