package oldconf

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Read reads an installation. One of the paths may be a nats-server.conf. The others are JWTs, creds files, or directories with
// such files, as nsc and a resolver keep them. now decides which JWTs have expired.
func Read(now time.Time, paths ...string) (*Installation, error) {
	r := newReader(now)
	conf := ""
	for _, path := range paths {
		info, err := os.Stat(path)
		switch {
		case err != nil:
			return nil, bus.E(bus.Invalid, "%w", err)
		case info.IsDir():
			r.readJWTDirectory(path)
		case !info.Mode().IsRegular():
			return nil, bus.E(bus.Invalid, "%s is not a regular file, so the files that it includes can't be found",
				path).WithHint("save the configuration to a " +
				"file, and pass that file's path")
		case hasJWTExtension(path):
			r.readJWTFile(path)
		case conf != "":
			return nil, bus.E(bus.Invalid, "both %s and %s look like configuration files, but only one is allowed", conf, path).
				WithHint("pass only the main configuration file of one server. JWT files must end in .jwt or .creds")
		default:
			conf = path
		}
	}
	if conf != "" {
		r.readConf(conf)
	}
	if r.err == nil && (r.isOperatorMode || len(r.jwts) > 0) {
		r.readOperatorMode()
	} else {
		r.ConfPath = conf
		r.finishConfUsers()
	}
	if r.err != nil {
		return nil, r.err
	}
	for _, a := range r.Accounts {
		a.IsSystem = a.ID == cmp.Or(r.system, defaultSystemAccount)
	}
	slices.SortFunc(r.Accounts, func(a, b *Account) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return &r.Installation, nil
}

func (r *reader) readConf(path string) {
	tree, err := r.parseConf(path)
	if err != nil {
		r.err = cmp.Or(r.err, err)
		return
	}
	root := value{file: path, raw: tree}
	for _, v := range r.fields(root) {
		r.readServerSetting(v)
	}
	r.Server.HasOpenMonitor = slices.ContainsFunc(r.monitorHosts, func(host string) bool { return !isLoopback(cmp.Or(host, r.host)) })
	knowsNothing := len(r.Accounts) == 0 && r.Server == (Server{}) && !r.isOperatorMode && !r.hasAuthBlock &&
		!slices.ContainsFunc(r.Settings, func(s Setting) bool { return !s.Unknown })
	if knowsNothing {
		only := ""
		if len(r.Settings) > 0 {
			only = ", only unknown settings such as " + term.Quote(r.Settings[0].Name)
		}
		r.err = cmp.Or(r.err, error(bus.E(bus.Invalid, "file %s contains no nats-server settings%s", path, only).
			WithHint("pass the server's main configuration file. If it runs without one, create a file with the line port: 4222")))
	}
}

// environmentLock keeps two calls of parseConf from seeing the placeholders that the other has put into the environment.
var environmentLock sync.Mutex

// parseConf parses a configuration. It gives each variable without a value a placeholder, so that nobody has to fetch the old
// passwords for a plan. The parser takes such variables only from the environment of the process.
func (r *reader) parseConf(path string) (map[string]any, error) {
	environmentLock.Lock()
	defer environmentLock.Unlock()
	restores := map[string]func(){}
	defer func() {
		for _, restore := range restores {
			restore()
		}
	}()
	define := func(name string) bool {
		if restores[name] != nil {
			return false
		}
		restores[name] = keepVariable(name)
		standIn := fmt.Sprintf("unset variable %d", len(r.unset))
		r.unset[standIn] = name
		return os.Setenv(name, "'"+standIn+"'") == nil
	}
	for { // only a variable that the scan has missed takes another round
		tree, err := lint.ParseForeignConf(path, func(name string) { define(name) })
		var unset *lint.UnsetVariableError
		if !errors.As(err, &unset) {
			return tree, err
		}
		if !define(unset.Name) {
			return nil, bus.E(bus.Invalid, "%w", err).WithHint("set the variable in the environment. " +
				"If the $ is part of a literal value, put that value in quotes")
		}
	}
}

// keepVariable returns a function that gives a variable of the environment its present state again.
func keepVariable(name string) (restore func()) {
	if before, isSet := os.LookupEnv(name); isSet {
		return func() { _ = os.Setenv(name, before) } // the name is valid
	}
	return func() { _ = os.Unsetenv(name) }
}

func hasJWTExtension(path string) bool {
	return filepath.Ext(path) == ".jwt" || filepath.Ext(path) == ".creds"
}

// readJWTDirectory reads the JWTs in and below dir. It opens no other file, and so none of nsc's seeds.
func (r *reader) readJWTDirectory(dir string) {
	found := false
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && hasJWTExtension(name) {
			found = true
			r.readJWTFile(filepath.Join(dir, name))
		}
		return err
	})
	switch {
	case r.err != nil:
	case err != nil:
		r.err = bus.E(bus.Invalid, "cannot read the JWTs in directory %s: %w", dir, err)
	case !found:
		r.err = bus.E(bus.Invalid, "the directory %s has no file that ends in .jwt or .creds", dir).WithHint("to read a server " +
			"configuration, pass its main file instead of the directory")
	}
}

func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}
