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
	"unibus.internal/internal/wording"
)

// Read reads the description of a NATS installation. One of the paths may be a nats-server.conf. The others are JWTs,
// creds files, or directories of such files, as kept by nsc or a resolver. now determines which JWTs have expired.
func Read(now time.Time, paths ...string) (*Installation, error) {
	r := newReader(now)
	confPath := ""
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
		case confPath != "":
			return nil, bus.E(bus.Invalid, "both %s and %s look like configuration files, but only one is allowed", confPath, path).
				WithHint("pass only the main configuration file of one server. JWT files must end in .jwt or .creds")
		default:
			confPath = path
		}
	}

	if confPath != "" {
		r.readConf(confPath)
	}

	// The users come from either the JWTs or the configuration file.
	if r.err == nil && (r.isOperatorMode || len(r.jwts) > 0) {
		r.readOperatorMode()
	} else {
		r.ConfPath = confPath
		r.finishConfUsers()
	}
	if r.err != nil {
		return nil, r.err
	}

	for _, a := range r.Accounts {
		a.IsSystem = a.ID == cmp.Or(r.systemAccountID, defaultSystemAccount)
	}
	slices.SortFunc(r.Accounts, func(a, b *Account) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return &r.Installation, nil
}

// readConf parses the nats-server configuration file at path, and reads its settings. Errors are left in r.err.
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

	// A monitor port without a host of its own listens on the server's host.
	r.Server.HasOpenMonitor = slices.ContainsFunc(r.monitorHosts, func(host string) bool { return !isLoopback(cmp.Or(host, r.listenHost)) })

	// If nothing in the file was recognized, the user probably passed the wrong file.
	hasNoKnownSettings := len(r.Accounts) == 0 && r.Server == (Server{}) && !r.isOperatorMode && !r.hasAuthBlock &&
		!slices.ContainsFunc(r.Settings, func(s Setting) bool { return !s.Unknown })
	if hasNoKnownSettings {
		detail := ""
		if len(r.Settings) > 0 {
			detail = ", only unknown settings such as " + wording.Quote(r.Settings[0].Name)
		}
		r.err = cmp.Or(r.err, error(bus.E(bus.Invalid, "file %s contains no nats-server settings%s", path, detail).
			WithHint("pass the server's main configuration file. If it runs without one, create a file with the line port: 4222")))
	}
}

// environmentLock keeps two calls of parseConf from seeing the placeholders that the other has put into the environment.
var environmentLock sync.Mutex

// parseConf parses a nats-server configuration file and its includes. Each undefined variable gets a placeholder value,
// so that users don't need the old passwords to make a plan. The parser looks up such variables only in the process
// environment, so the placeholders are set there until parseConf returns.
func (r *reader) parseConf(path string) (map[string]any, error) {
	environmentLock.Lock()
	defer environmentLock.Unlock()

	var restoreFuncs []func()
	defer func() {
		for _, restore := range restoreFuncs {
			restore()
		}
	}()

	tree, err := lint.ParseForeignConf(path, func(name string) {
		restoreFuncs = append(restoreFuncs, saveEnvVar(name))
		placeholder := fmt.Sprintf("unset variable %d", len(r.unsetVariables))
		r.unsetVariables[placeholder] = name
		_ = os.Setenv(name, "'"+placeholder+"'") // the parser reports a variable that can't be set
	})
	if _, isUnset := errors.AsType[*lint.UnsetVariableError](err); isUnset {
		return nil, bus.E(bus.Invalid, "%w", err).WithHint("set the variable in the environment. " +
			"If the $ is part of a literal value, put that value in quotes")
	}
	return tree, err
}

// saveEnvVar returns a function that restores an environment variable to its current state.
func saveEnvVar(name string) (restore func()) {
	if before, isSet := os.LookupEnv(name); isSet {
		return func() { _ = os.Setenv(name, before) } // the name is valid
	}
	return func() { _ = os.Unsetenv(name) }
}

func hasJWTExtension(path string) bool {
	return filepath.Ext(path) == ".jwt" || filepath.Ext(path) == ".creds"
}

// readJWTDirectory reads the JWT and creds files in dir and its subdirectories. It opens no other files, so it never
// reads nsc's seeds.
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
	case r.err != nil: // keep the first error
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
