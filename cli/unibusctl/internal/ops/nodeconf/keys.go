package nodeconf

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// Key is one nkey of a cluster. Its seed is in <secrets>/<name>.nk.
type Key struct {
	Name   string
	Prefix nkeys.PrefixByte
	OnNode bool // whether the seed is installed on the nodes, for one of their services
}

// Keys lists every nkey. The auth service has one key per account, because a user
// in the server's configuration belongs to exactly one account.
func Keys() []Key {
	// The third field says whether the seed is installed on the nodes.
	return []Key{
		{"authcallout-auth", nkeys.PrefixByteUser, true},
		{"authcallout-ctrl", nkeys.PrefixByteUser, true},
		{"authcallout-bus", nkeys.PrefixByteUser, true},
		{"membership-ctrl", nkeys.PrefixByteUser, true},
		{"membership-bus", nkeys.PrefixByteUser, true},
		{GatewayKey, nkeys.PrefixByteUser, true},
		{"ops", nkeys.PrefixByteUser, false},
		{"sys", nkeys.PrefixByteUser, false},
		{"issuer", nkeys.PrefixByteAccount, true},
		{"xkey", nkeys.PrefixByteCurve, true},
	}
}

const routePasswordFile = "route.pass"

func (k Key) File() string { return k.Name + ".nk" }

// NextFile returns the name of the file that holds the key's replacement during a rotation.
func (k Key) NextFile() string { return pki.GenerationPath(k.File(), "next") }

// Public returns the public key for seed. It returns an error if seed is not of k's nkey type.
func (k Key) Public(seed []byte) (string, error) {
	seed = bytes.TrimSpace(seed)
	if got, alg, _, err := nkeys.DecodeSeed(seed); err != nil || got != k.Prefix || alg != algorithmOf(k.Prefix) {
		return "", fmt.Errorf("does not hold one %s seed (S%c...)", k.Prefix, 'A'+rune(k.Prefix>>3)) // the prefix's first base32 letter
	}
	pair, err := nkeys.FromSeed(seed)
	if err != nil {
		return "", errors.New("holds no valid seed")
	}
	defer pair.Wipe()
	return pair.PublicKey()
}

// HasAlternateFile reports whether a node always stores two seed files for this key, so that it can accept two keys during a
// rotation. Outside a rotation the files are identical. The second file is kept because systemd does not start a unit with a
// missing credential, and because overwriting it after a rotation erases the old seed.
func (k Key) HasAlternateFile() bool { return k.Name == "issuer" || k.Name == "xkey" }

// Init generates all of a cluster's nkeys and its route password in dir, and returns the public keys by name. Without force it
// returns an error if any of the files exists. With force it replaces them, and removes the next and old files of unfinished
// rotations, which the servers would also accept. The whole cluster must then be set up again.
func Init(dir string, random io.Reader, force bool) (map[string]string, error) {
	var currentFiles, rotationFiles []string
	for _, s := range Secrets() {
		currentFiles = append(currentFiles, s.file)
		rotationFiles = append(rotationFiles, pki.GenerationPath(s.file, "next"), pki.GenerationPath(s.file, "old"))
	}

	if !force {
		if err := checkNoneExist(dir, append(currentFiles, rotationFiles...)); err != nil {
			return nil, err
		}
	}

	if err := makePrivateDir(dir); err != nil {
		return nil, err
	}
	for _, name := range rotationFiles {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("cannot remove a replaced secret: %w", err)
		}
	}

	public := map[string]string{}
	for _, k := range Keys() {
		var err error
		if public[k.Name], err = makeKey(filepath.Join(dir, k.File()), k.Prefix, random, force); err != nil {
			return nil, err
		}
	}
	return public, makePassword(filepath.Join(dir, routePasswordFile), random, force)
}

// checkNoneExist returns a bus.Conflict error if any of the named files exists in dir. Call it before the first write, so that
// a failure never leaves a mixture of old and new keys.
func checkNoneExist(dir string, names []string) error {
	for _, name := range names {
		path := filepath.Join(dir, name)
		switch _, err := os.Lstat(path); {
		case err == nil:
			return bus.E(bus.Conflict, "key file %s already exists; nothing was changed", path).
				WithHint("to use the existing keys: unibusctl config render --secrets %s ...; to replace a key in a running cluster: "+
					"unibusctl config rotate --help", dir)
		case !errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("cannot check for existing keys: %w", err)
		}
	}
	return nil
}

// makePrivateDir creates dir if necessary, and returns an error if other users can access it.
func makePrivateDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot create a directory: %w", err)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("cannot create a directory: %w", err)
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return bus.E(bus.Invalid, "directory %s is open to others (mode %04o), so keys cannot be stored in it",
			dir, mode).WithHint("chmod 700 %s", dir)
	}
	return nil
}

// makeKey generates an nkey of the given type, writes its seed to path, and returns its public key.
func makeKey(path string, prefix nkeys.PrefixByte, random io.Reader, force bool) (public string, err error) {
	pair, err := nkeys.CreatePairWithRand(prefix, algorithmOf(prefix), random)
	if err != nil {
		return "", fmt.Errorf("cannot generate a key: %w", err)
	}
	defer pair.Wipe()
	seed, _ := pair.Seed() // can't fail for a new key pair
	public, _ = pair.PublicKey()
	return public, localfile.Write(path, append(seed, '\n'), 0o600, force)
}

// makePassword writes a random 256-bit password to path, using only characters that need no quoting.
func makePassword(path string, random io.Reader, force bool) error {
	raw := make([]byte, 32)
	if _, err := io.ReadFull(random, raw); err != nil {
		return fmt.Errorf("cannot generate the route password: %w", err)
	}
	return localfile.Write(path, []byte(base64.RawURLEncoding.EncodeToString(raw)+"\n"), 0o600, force)
}

// secrets holds the validated contents of the secrets directory.
type secrets struct {
	publicKeys    map[string]string // by key name
	seeds         map[string][]byte // by key name, with the line break of the file
	routePassword string

	// The following fields support rotation (config rotate). alternateSeeds holds each key's second accepted seed: the next
	// one if it exists, else the old one, else the current one. routePasswordOptional means that the servers do not require
	// the route password.
	alternateSeeds        map[string][]byte
	routePasswordOptional bool
	acceptedPublicKeys    map[string][]string // both public keys of each user; sorted, so that the stages do not change their order

	backupLogins map[string][]string // public keys, by the name of the key from which they are derived
}

// Check returns an error for the first secret in dir that is missing, corrupt or readable by other users.
func Check(dir string) error {
	_, err := readSecrets(dir)
	return err
}

// readSecrets reads and validates the cluster's nkeys and route password from the secrets directory dir. For a key that
// is being rotated, it also loads the second key that the nodes must accept.
func readSecrets(dir string) (*secrets, error) {
	s := &secrets{
		publicKeys: map[string]string{}, seeds: map[string][]byte{}, alternateSeeds: map[string][]byte{},
		acceptedPublicKeys: map[string][]string{},
	}
	for _, k := range Keys() {
		seed, public, err := readCurrentSeed(dir, k)
		if err != nil {
			return nil, err
		}

		s.seeds[k.Name] = seed
		s.publicKeys[k.Name] = public
		s.alternateSeeds[k.Name] = seed
		s.acceptedPublicKeys[k.Name] = []string{public}

		// During a rotation, the second key is in the "old" or the "next" file. If both exist, "next" wins. Outside a
		// rotation, the alternate seed is the current one.
		for _, generation := range []string{"old", "next"} {
			file := pki.GenerationPath(k.File(), generation)
			if !localfile.Exists(filepath.Join(dir, file)) {
				continue
			}
			alternateSeed, alternatePublic, err := readSeed(dir, file, k)
			if err != nil {
				return nil, err
			}
			s.alternateSeeds[k.Name] = alternateSeed
			s.acceptedPublicKeys[k.Name] = slices.Compact(slices.Sorted(slices.Values([]string{s.publicKeys[k.Name], alternatePublic})))
		}
	}

	if err := s.deriveBackupLogins(); err != nil {
		return nil, err
	}

	// While the route password is being rotated, the servers don't require it.
	s.routePasswordOptional = Secret{file: routePasswordFile}.completedStage(dir) != ""
	path := filepath.Join(dir, routePasswordFile)
	raw, err := readRequiredSecret(path, dir)
	if err != nil {
		return nil, err
	}
	s.routePassword = strings.TrimSpace(string(raw))
	if len(s.routePassword) < 32 || strings.Trim(s.routePassword,
		"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-") != "" {
		return nil, bus.E(bus.Invalid, "the password in %s must have at least 32 characters, using only a-z A-Z 0-9 _ -", path).
			WithHint("restore it from the backup of %s", dir)
	}
	return s, nil
}

// readSeed reads a seed of key k from the named file in dir, and returns it with its public key.
func readSeed(dir, file string, k Key) (seed []byte, public string, err error) {
	path := filepath.Join(dir, file)
	if seed, err = readRequiredSecret(path, dir); err != nil {
		return nil, "", err
	}
	if public, err = k.Public(seed); err != nil {
		return nil, "", bus.E(bus.Invalid, "%s: %w", path, err).WithHint("restore it from the backup of %s", dir)
	}
	return seed, public, nil
}

func readRequiredSecret(path, dir string) ([]byte, error) {
	data, err := userfile.ReadSecret(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, bus.E(bus.NotFound, "%s is missing",
			path).WithHint("for a new cluster: unibusctl cluster init; for an existing one: unibusctl recovery use FILE; "+
			"without a recovery file: unibusctl config recover --secrets %s --inventory nodes.env --node n1", dir)
	}
	return data, err
}

// algorithmOf returns the algorithm of the cluster's keys of one kind. The services can't use post-quantum keys.
func algorithmOf(prefix nkeys.PrefixByte) nkeys.Alg {
	if prefix == nkeys.PrefixByteCurve {
		return nkeys.AlgX25519
	}
	return nkeys.AlgEd25519
}
