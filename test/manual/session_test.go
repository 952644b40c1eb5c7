package manual

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	commandTimeout = 3 * time.Minute
	// A busy node refreshes its stream statistics only once a minute. Until then, the lists end with a note on their age.
	outputTimeout = 75 * time.Second
	// An update has no expected output to wait for. It takes what has not changed for this time.
	quietInterval = 2 * time.Second
)

var isUpdate = os.Getenv("UNIBUS_UPDATE") != ""

// The console blocks of each page run in order on a new cluster, and print what the page shows. UNIBUS_UPDATE=1 writes the
// real output into the pages instead.
func TestPages(t *testing.T) {
	tier.Long(t, tier.Heavy) // it runs four clusters at a time
	t.Parallel()
	for _, name := range pageNames() {
		p := parsePage(name, cluster.ReadRepositoryFile(t, name))
		if !slices.ContainsFunc(p.steps, func(s *step) bool { return s.kind == runCommand }) {
			continue
		}
		t.Run(filepath.Base(name), func(t *testing.T) {
			t.Parallel()
			s := startSession(t, p)
			if isUpdate {
				defer s.writePage()
			}
			for _, step := range p.steps {
				s.perform(step)
			}
		})
	}
}

// A session is the people who follow one page. Each has a home and a shell, and all share one directory.
type session struct {
	t          *testing.T
	page       *page
	world      *team.World // nil if the page starts its own cluster
	dir, homes string
	env        []string
	toReal     []string // pairs of an address in the page, and the real one
	printed    string   // all output so far, from which placeholders are filled
	running    []runningCommand
}

type runningCommand struct {
	*terminal
	step *step
}

// shellPrelude restores a person's shell, and saves it again after the command.
const shellPrelude = `set -o pipefail
[ ! -e "$HOME/.shell" ] || . "$HOME/.shell"
set -a
save_shell() { { export -p; printf 'cd %q\n' "$PWD"; } >"$HOME/.shell"; }
person() {
	local join home=$HOMES/$1
	join=$(unibusctl invite create "$@") && mkdir -p "$home" && HOME=$home XDG_CONFIG_HOME=$home/.config bash -c "$join"
}
`

const adminSetup = `cp -a "$CLUSTER"/{nodes.env,secrets,pki,admin.nk} . &&
unibusctl profile save admin --api-url %s --nats-url %s --ca pki/client-ca.crt --identity admin.nk --ops-seed secrets/ops.nk &&
unibusctl profile use admin`

// ownClusterLock lets one page at a time use the fixed ports of unibusctl local.
var ownClusterLock sync.Mutex

func startSession(t *testing.T, p *page) *session {
	t.Helper()
	root, err := os.MkdirTemp("", "page") // a terminal would cut the long paths of t.TempDir in two
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(root) })
	s := &session{t: t, page: p, dir: filepath.Join(root, "work"), homes: filepath.Join(root, "homes")}
	tools := filepath.Join(root, "tools")
	if err := errors.Join(os.Mkdir(s.dir, 0o700), os.Mkdir(tools, 0o700), os.Symlink(cluster.NatsCLI(t), filepath.Join(tools, "nats"))); err != nil {
		t.Fatal(err)
	}
	s.env = []string{
		"PATH=" + cluster.Binaries(t) + ":" + tools + ":" + os.Getenv("PATH"), "HOMES=" + s.homes, "LC_ALL=C.UTF-8", "TZ=UTC",
		"TERM=xterm", "NO_COLOR=1",
	}
	proxy := cluster.Loopback(cluster.FreePort(t)) // a developer may have a nats-server on the usual port
	s.toReal = []string{"127.0.0.1:4222", proxy, "unibusctl proxy ", "unibusctl proxy --listen " + proxy + " "}
	mqtt := strconv.Itoa(cluster.FreePort(t))
	s.toReal = append(s.toReal, "127.0.0.1:1883", "127.0.0.1:"+mqtt, "-p 1883", "-p "+mqtt)
	if !p.hasCluster {
		s.reserveLocalPorts()
		return s
	}
	s.world = team.Start(t, cluster.Options{Accounts: p.accounts})
	s.world.WriteAdminSeed(s.world.Admin)
	s.env = append(s.env, "CLUSTER="+s.world.Dir)
	for i, ports := range s.world.Ports {
		node := s.world.Node(i + 1)
		s.toReal = append(s.toReal, node+":8470", cluster.Loopback(ports.API), node+":4250", cluster.Loopback(ports.NATS))
	}
	s.perform(&step{kind: runSetup, user: "admin", text: fmt.Sprintf(adminSetup, s.world.URLs(s.world.APIURL), s.world.URLs(s.world.NATSURL))})
	return s
}

// reserveLocalPorts moves the page's own cluster away from the ports of a developer's.
func (s *session) reserveLocalPorts() {
	ownClusterLock.Lock()
	s.t.Cleanup(ownClusterLock.Unlock)
	offset, err := strconv.Atoi(cmp.Or(os.Getenv("UNIBUS_PORT_OFFSET"), "700"))
	if err != nil {
		s.t.Fatal(err)
	}
	s.env = append(s.env, "UNIBUS_PORT_OFFSET="+strconv.Itoa(offset))
	for _, port := range []int{8470, 8471, 8472, 4250, 4251, 4252} {
		s.toReal = append(s.toReal, ":"+strconv.Itoa(port), ":"+strconv.Itoa(port+offset))
	}
	s.t.Cleanup(func() { _ = s.shell(context.Background(), "admin", "unibusctl local down").Run() })
}

func (s *session) shell(ctx context.Context, user, script string) *exec.Cmd {
	home := filepath.Join(s.homes, user)
	if err := os.MkdirAll(home, 0o700); err != nil {
		s.t.Fatal(err)
	}
	cmd := exec.CommandContext(ctx, "bash", "-c", shellPrelude+script)
	cmd.Dir = s.dir
	cmd.Env = append(slices.Clone(s.env), "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, ".config"))
	return cmd
}

// shortened lists the long values that pages shorten. In a command, each stands for the newest such value that was printed.
var shortened = []struct {
	short string
	long  *regexp.Regexp
}{
	{"ubi_...", regexp.MustCompile(`ubi_[\w-]{16,}`)},
	{"ubh_...", regexp.MustCompile(`ubh_[\w-]{16,}`)},
	{"uba_...", regexp.MustCompile(`uba_[\w-]{16,}`)},
	{"ubc_...", regexp.MustCompile(`ubc_\w{16,}`)},
	{"ubt_...", regexp.MustCompile(`ubt_[\w-]{16,}`)},
	{"--ca-pin 5f2c...", regexp.MustCompile(`--ca-pin [0-9a-f]{64}`)},
	{"--admin U...", regexp.MustCompile(`--admin U[A-Z2-7]{55}`)},
	{" U...", regexp.MustCompile(` U[A-Z2-7]{55}`)},
}

var (
	// progressPattern matches the lines with which a command explains a wait. They depend on the speed of the machine.
	progressPattern = regexp.MustCompile(`(?m)^waiting for .*\n(  .*\n)?`)
	longKeyPattern  = regexp.MustCompile(`(U[A-Z2-7]{7})[A-Z2-7]{48}`)
	longHashPattern = regexp.MustCompile(`\b([0-9a-f]{4})[0-9a-f]{60}\b|\b(age1)\w{50,}`)
)

func (s *session) fillCommand(text string) string {
	for _, v := range shortened {
		if all := v.long.FindAllString(s.printed, -1); all != nil {
			text = strings.ReplaceAll(text, v.short, all[len(all)-1])
		}
	}
	return strings.NewReplacer(s.toReal...).Replace(text)
}

// asShown returns real output in the form of the pages: with the usual addresses and paths, and with long values cut.
func (s *session) asShown(raw string) []string {
	// A test's paths are longer than a reader's, and would get a line of their own.
	raw = regexp.MustCompile(`\r\n  (`+regexp.QuoteMeta(filepath.Dir(s.dir))+`)`).ReplaceAllString(raw, " $1")
	raw = strings.NewReplacer("\r\n  ...\r", " ...\r", "\r\n  .\r", ".\r").Replace(progressPattern.ReplaceAllString(raw, ""))
	if s.world != nil { // an invite names the NATS ports only if they are not the usual ones
		raw = strings.ReplaceAll(raw, " --nats-url "+s.world.URLs(s.world.NATSURL), "")
	}
	toShown := slices.Clone(s.toReal)
	slices.Reverse(toShown)
	raw = strings.NewReplacer(append(toShown, s.dir+"/", "")...).Replace(raw)
	raw = regexp.MustCompile(regexp.QuoteMeta(s.homes)+`/[\w-]+`).ReplaceAllString(raw, "~")
	for _, v := range shortened[:len(shortened)-1] {
		raw = v.long.ReplaceAllString(raw, v.short)
	}
	return visibleLines(longHashPattern.ReplaceAllString(longKeyPattern.ReplaceAllString(raw, "$1..."), "$1$2..."))
}

// queryPattern matches commands that only read, and whose output follows an earlier step with a delay.
var queryPattern = regexp.MustCompile(`^unibusctl (status|history|(queue|alert|audit|conn|stream|consumer) (list|info)|conn problems|room (forwarders|members)) ?`)

func (s *session) perform(st *step) {
	switch {
	case st.kind == saveFile:
		s.saveFile(st)
	case st.kind == readTerminals:
		s.compare(st, s.running, nil)
	case st.kind == runSetup && st.text == "kill-node n3":
		s.world.Kill(3)
		s.world.WaitHealthy(time.Minute, 1, 2)
	case st.kind == runSetup && st.text == "start-old-nats":
		s.startOldNATS()
	case st.kind == runSetup:
		s.run(st)
	case st.inBackground || st.inOwnTerminal:
		s.moveSitePorts()
		started := runningCommand{startInTerminal(s.t, s.shell(s.t.Context(), st.user, s.fillCommand(st.text))), st}
		s.running = append(s.running, started)
		s.compare(st, []runningCommand{started}, nil)
	default:
		sameTerminal := slices.DeleteFunc(slices.Clone(s.running), func(r runningCommand) bool {
			return r.step.user != st.user || r.step.inOwnTerminal
		})
		output := func() string { return s.run(st) }
		if !queryPattern.MatchString(st.text) {
			once := output()
			output = func() string { return once }
		}
		s.compare(st, sameTerminal, output)
	}
}

// moveSitePorts gives the site of a leaf node the ports that the page's commands get.
func (s *session) moveSitePorts() {
	files, _ := filepath.Glob(filepath.Join(s.dir, "*", "site.conf"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err := errors.Join(err, os.WriteFile(file, []byte(s.fillCommand(string(text))), 0o600)); err != nil {
			s.t.Fatal(err)
		}
	}
}

// startOldNATS starts the plain nats-server from which a page moves an application, with the page's nats-server.conf. It is older than
// ours, because snapshots have had another format before 2.15.
func (s *session) startOldNATS() {
	server := cluster.OldServer(s.t, "v2.14.10")
	address := external.StartPlainNATS(s.t, server, filepath.Join(s.dir, "nats-server.conf"), "--store_dir", s.t.TempDir())
	s.toReal = append(s.toReal, "old.example.org:4222", address)
}

func (s *session) saveFile(st *step) {
	const ntfyURL = "https://ntfy.example.org"
	if strings.Contains(st.content, ntfyURL) {
		s.toReal = append(s.toReal, ntfyURL, external.StartNtfy(s.t).URL, "its password", external.NtfyPassword)
	}

	if err := os.WriteFile(filepath.Join(s.dir, st.text), []byte(s.fillCommand(st.content)), 0o700); err != nil {
		s.t.Fatal(err)
	}
}

// run runs a command to its end, and returns its output.
func (s *session) run(st *step) string {
	term := startInTerminal(s.t, s.shell(s.t.Context(), st.user, "trap save_shell EXIT\n"+s.fillCommand(st.text)))
	select {
	case <-term.done:
	case <-time.After(commandTimeout):
		s.t.Fatalf("%s:%d: %s does not end:\n%s", s.page.name, st.line, st.text, term.screen.String())
	}
	output := term.screen.String()
	s.printed += output
	if (term.err != nil) != st.fails {
		s.t.Errorf("%s:%d: %s ends with %v:\n%s", s.page.name, st.line, st.text, cmp.Or(term.err, errors.New("exit status 0")), output)
	}
	return output
}

// compare waits until the output of a step, followed by the new output of running commands, is what the page shows.
func (s *session) compare(st *step, running []runningCommand, own func() string) {
	shown := s.page.shownOutput(st)
	canChange := len(running) > 0 || queryPattern.MatchString(st.text)
	var got []string
	lengths, changed := make([]int, len(running)), time.Now()
	ctx, cancel := context.WithTimeout(s.t.Context(), outputTimeout)
	defer cancel()
	_ = cluster.Poll(ctx, func(context.Context) error {
		raw := ""
		if own != nil {
			raw = own()
		}
		for i, r := range running {
			screen := r.screen.String()
			raw, lengths[i] = raw+screen[r.shown:], len(screen)
		}
		previous := got
		if got = s.asShown(raw); maskOutput(got) != maskOutput(previous) {
			changed = time.Now()
		}
		isQuiet := time.Since(changed) > quietInterval && (own != nil || len(got) > 0)
		if !canChange || (isUpdate && isQuiet) || (!isUpdate && outputMatches(shown, got)) {
			return nil
		}
		return errors.New("other output")
	})
	for i, r := range running {
		s.printed += r.screen.String()[r.shown:lengths[i]]
		r.shown = lengths[i]
	}
	if st.differs = !outputMatches(shown, got); st.differs && !isUpdate {
		s.t.Errorf("%s:%d: %s\nthe page shows:\n%s\nbut it prints:\n%s", s.page.name, st.line, st.text, strings.Join(shown, "\n"), strings.Join(got, "\n"))
	}
	st.rewrite = abridge(shown, got)
}

func (s *session) writePage() {
	if cluster.ReadRepositoryFile(s.t, s.page.name) != strings.Join(s.page.lines, "\n") {
		s.t.Errorf("%s was edited during the run, and stays as it is", s.page.name)
	} else if err := os.WriteFile(cluster.RepositoryFile(s.page.name), []byte(s.page.updatedText()), 0o600); err != nil {
		s.t.Error(err)
	}
}
