package setting

import (
	"regexp"
	"slices"
	"strings"
)

const prefix = "UNIBUS_"

// The names of the variables, without their prefix.
const (
	ofBothServices = "NODE NATS_URL CA CREDS_DIR ADMIN_LISTEN LEASE LOG_FORMAT STATE_DIR "
	ofAuthcallout  = ofBothServices + "ISSUER SERVICE_KEYS BACKUP_KEYS RESTORE_KEYS USER_TTL MACHINE_SESSIONS USER_CONNECTIONS USER_CONNECTS " +
		"CONNECTION_PACING"
	ofMembership = ofBothServices + "LISTEN API_CERT API_KEY DRAIN_DELAY AUTHORITIES TRUSTED_PROXIES RATE_KEY RATE_ADDRESS RATE_ROOM " +
		"RATE_SENDER MAX_REQUESTS MAX_CONNECTIONS MAX_WEBSOCKETS BROWSER_ORIGINS MEMBER_LIMITS CONSUMER_LIMITS BLOB_LIMITS " +
		"FILE_STORAGE STOP_SERVER MONITOR_URL STORE_REPORT"
	ofUnibusctl = "PROFILE CREDENTIAL API_URL NATS_URL CA TIMEOUT IDENTITY TRUST OPS_SEED SYS_SEED BUS_SEED EXEC_TIMEOUT BACKUP_RECIPIENTS " +
		"BACKUP_SIGNER RUN_DIR LOCAL LOCAL_HOST LOCAL_LISTEN PORT_OFFSET PORT_BASE INVENTORY INVITE"

	// forOthers are set by unibus for scripts and for the commands that it runs, which may start one of its programs again.
	forOthers = "CLUSTER INBOX_PREFIX JS_PREFIX ROOM TOPIC SENDER SENDER_KEY SEQ TIME CUT QUEUE DELIVERIES " +
		"DEAD_REASON DEAD_TOPIC TO OPEN RINGS BACKUP_NAME BACKUP_BYTES"
	// givenToAuthcallout are in the environment that unibusctl makes for a service that does not read them.
	givenToAuthcallout = "MONITOR_URL DRAIN_DELAY"
)

const (
	unibusctl   = "unibusctl"
	authcallout = "unibus-authcallout"
	membership  = "unibus-membership"
)

// Names returns the variables that a program reads.
func Names(program string) []string {
	return withPrefix(map[string]string{unibusctl: ofUnibusctl, authcallout: ofAuthcallout, membership: ofMembership}[program])
}

func withPrefix(list string) (names []string) {
	for name := range strings.FieldsSeq(list) {
		names = append(names, prefix+name)
	}
	return names
}

func has(list, name string) bool { return slices.Contains(withPrefix(list), name) }

// Mistake is a variable that looks like a setting, and has no effect.
type Mistake struct {
	Name    string
	Problem string // a sentence that begins with Name, and suggests a correction if there is one
	IsTypo  bool   // Name resembles a setting of the program
}

// Check returns the mistake in the name of a variable that somebody has written into a program's own file of settings, or nil.
// There it is also a mistake to omit the prefix, or to set what only another program reads.
func Check(program, name string) *Mistake {
	own := Names(program)
	switch {
	case slices.Contains(own, name):
		return nil
	case slices.Contains(own, prefix+strings.ToUpper(name)):
		return typo(program, name, prefix+strings.ToUpper(name))
	}
	for _, other := range []string{membership, authcallout, unibusctl} {
		if slices.Contains(Names(other), name) {
			return &Mistake{Name: name, Problem: name + " is a setting of " + other + ", and not of " + program}
		}
	}
	return checkUnknown(program, name)
}

// kubernetesPattern matches the variables that Kubernetes sets for a Service whose name begins with unibus.
var kubernetesPattern = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_.*)?|PORT|PORT_\d+_(TCP|UDP).*)$`)

// CheckEnviron returns the mistakes in the environment of a program, which has lines as from os.Environ. It accepts the
// variables of unibusctl in a service and the reverse, because one shell may run both.
func CheckEnviron(program string, environ []string) (mistakes []Mistake) {
	isKubernetes := slices.ContainsFunc(environ, func(line string) bool { return strings.HasPrefix(line, "KUBERNETES_SERVICE_HOST=") })
	for _, line := range slices.Sorted(slices.Values(environ)) {
		name, _, _ := strings.Cut(line, "=")
		var m *Mistake
		switch isOfService := has(ofAuthcallout, name) || has(ofMembership, name); {
		case !hasPrefix(name), has(ofUnibusctl, name), has(forOthers, name):
		case isKubernetes && kubernetesPattern.MatchString(name):
		case !isOfService:
			m = checkUnknown(program, name)
		case program == unibusctl:
		case program == authcallout && has(givenToAuthcallout, name):
		default:
			m = Check(program, name)
		}
		if m != nil {
			mistakes = append(mistakes, *m)
		}
	}
	return mistakes
}

func hasPrefix(name string) bool { return strings.HasPrefix(strings.ToUpper(name), prefix) }

// checkUnknown returns the mistake in a name that no program reads, or nil if it is not meant for unibus.
func checkUnknown(program, name string) *Mistake {
	own := Names(program)
	if hasPrefix(name) {
		if near := closest(strings.ToUpper(name)[len(prefix):], own); near != "" {
			return typo(program, name, near)
		}
		return &Mistake{Name: name, Problem: name + " is not a setting of " + program}
	}
	// The mistake may be in the prefix, as in UNIBSU_LEASE and UNIBUS-LEASE.
	normal := strings.ReplaceAll(strings.ToUpper(name), "-", "_")
	if first, rest, _ := strings.Cut(normal, "_"); slices.Contains(own, prefix+rest) && similarity(first, "UNIBUS") >= minSimilarity {
		return typo(program, name, prefix+rest)
	}
	return nil
}

func typo(program, name, meant string) *Mistake {
	return &Mistake{Name: name, Problem: name + " is not a setting of " + program + ", did you mean " + meant + "?", IsTypo: true}
}

// minSimilarity is the lowest similarity that counts as a typo. It is that of a word of five letters in which two are swapped.
const minSimilarity = 0.5

// closest returns the variable that most resembles word after its prefix, or "" if none does.
func closest(word string, names []string) (best string) {
	highest := 0.0
	for _, name := range names {
		if s := similarity(word, strings.TrimPrefix(name, prefix)); s >= minSimilarity && s > highest {
			best, highest = name, s
		}
	}
	return best
}

// similarity returns the share of pairs of neighbouring letters that two names have in common (the Dice coefficient). Unlike an
// edit distance, it also finds a name in which a word is missing, or two words are swapped.
func similarity(a, b string) float64 {
	a = "_" + a + "_"
	b = "_" + b + "_"
	pairs := map[string]int{}
	for i := range len(a) - 1 {
		pairs[a[i:i+2]]++
	}
	shared := 0
	for i := range len(b) - 1 {
		if pair := b[i : i+2]; pairs[pair] > 0 {
			pairs[pair]--
			shared++
		}
	}
	return 2 * float64(shared) / float64(len(a)+len(b)-2)
}
