package setting

import (
	"regexp"
	"slices"
	"strings"
)

const prefix = "UNIBUS_"

// The names of the variables, without their prefix.
const (
	ofBothServices      = "NODE NATS_URL CA CREDS_DIR ADMIN_LISTEN LEASE LOG_FORMAT STATE_DIR "
	authcalloutSettings = ofBothServices + "ISSUER SERVICE_KEYS BACKUP_KEYS RESTORE_KEYS USER_TTL MACHINE_SESSIONS USER_CONNECTIONS USER_CONNECTS " +
		"CONNECTION_PACING"
	membershipSettings = ofBothServices + "LISTEN API_CERT API_KEY DRAIN_DELAY AUTHORITIES TRUSTED_PROXIES RATE_KEY RATE_ADDRESS RATE_ROOM " +
		"RATE_SENDER MAX_REQUESTS MAX_CONNECTIONS MAX_WEBSOCKETS BROWSER_ORIGINS MEMBER_LIMITS CONSUMER_LIMITS BLOB_LIMITS " +
		"FILE_STORAGE STOP_SERVER MONITOR_URL STORE_REPORT FIRST_STREAM"
	unibusctlSettings = "PROFILE CREDENTIAL API_URL NATS_URL CA TIMEOUT IDENTITY TRUST OPS_SEED SYS_SEED BUS_SEED EXEC_TIMEOUT BACKUP_RECIPIENTS " +
		"BACKUP_SIGNER RUN_DIR LOCAL LOCAL_HOST LOCAL_LISTEN PORT_OFFSET PORT_BASE INVENTORY INVITE"

	// setForChildProcesses are set by unibus for scripts and for the commands that it runs, which may start a unibus binary again.
	setForChildProcesses = "CLUSTER INBOX_PREFIX JS_PREFIX ROOM TOPIC SENDER SENDER_KEY SEQ TIME CUT QUEUE DELIVERIES " +
		"DEAD_REASON DEAD_TOPIC TO OPEN RINGS BACKUP_NAME BACKUP_BYTES"
	// ignoredByAuthcallout are variables that unibusctl puts into the auth service's environment although that service
	// doesn't read them.
	ignoredByAuthcallout = "MONITOR_URL DRAIN_DELAY"
)

const (
	unibusctl   = "unibusctl"
	authcallout = "unibus-authcallout"
	membership  = "unibus-membership"
)

// Names returns the variables that a program reads.
func Names(program string) []string {
	return withPrefix(map[string]string{unibusctl: unibusctlSettings, authcallout: authcalloutSettings, membership: membershipSettings}[program])
}

func withPrefix(list string) (names []string) {
	for name := range strings.FieldsSeq(list) {
		names = append(names, prefix+name)
	}
	return names
}

func isListed(list, name string) bool { return slices.Contains(withPrefix(list), name) }

// Mistake is a variable that looks like a setting, and has no effect.
type Mistake struct {
	Name    string
	Problem string // a sentence that begins with Name, and suggests a correction if there is one
	IsTypo  bool   // Name resembles a setting of the program
}

// Check checks a variable name that somebody has written into the settings file of program, a unibus binary. It returns
// nil if the program reads that variable, or if the name isn't meant for unibus. In such a file, it is also a mistake
// to omit the UNIBUS_ prefix, or to set a variable that only another binary reads.
func Check(program, name string) *Mistake {
	settings := Names(program)
	switch {
	case slices.Contains(settings, name):
		return nil
	case slices.Contains(settings, prefix+strings.ToUpper(name)):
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

// CheckEnviron looks for mistakes among the UNIBUS_ variables in the environment of program, a unibus binary. environ
// has lines as from os.Environ. There are two kinds of mistake: a name that no unibus binary knows, such as a typo, and
// a setting of one service that was given to the other.
//
// unibusctl's variables are accepted in a service and the reverse, because one shell may run both.
func CheckEnviron(program string, environ []string) (mistakes []Mistake) {
	isKubernetes := slices.ContainsFunc(environ, func(line string) bool { return strings.HasPrefix(line, "KUBERNETES_SERVICE_HOST=") })

	for _, line := range slices.Sorted(slices.Values(environ)) {
		name, _, _ := strings.Cut(line, "=")
		var mistake *Mistake

		// The first matching case decides. An empty case means that the variable is fine.
		switch isServiceSetting := isListed(authcalloutSettings, name) || isListed(membershipSettings, name); {
		case !hasUnibusPrefix(name), // not a UNIBUS_ variable
			isListed(unibusctlSettings, name),
			isListed(setForChildProcesses, name):
		case isKubernetes && kubernetesPattern.MatchString(name): // Kubernetes generates such variables for a Service
		case !isServiceSetting: // an unknown name
			mistake = checkUnknown(program, name)
		// From here on, name is a valid setting of one of the two services.
		case program == unibusctl:
		case program == authcallout && isListed(ignoredByAuthcallout, name): // unibusctl puts it there, although it isn't read
		default:
			mistake = Check(program, name) // nil if the setting is program's own
		}
		if mistake != nil {
			mistakes = append(mistakes, *mistake)
		}
	}
	return mistakes
}

func hasUnibusPrefix(name string) bool { return strings.HasPrefix(strings.ToUpper(name), prefix) }

// checkUnknown returns the Mistake for a variable name that no unibus binary reads, with a suggestion if it resembles a
// setting of program. It returns nil if the name isn't meant for unibus.
func checkUnknown(program, name string) *Mistake {
	settings := Names(program)
	if hasUnibusPrefix(name) {
		if suggestion := closest(strings.ToUpper(name)[len(prefix):], settings); suggestion != "" {
			return typo(program, name, suggestion)
		}
		return &Mistake{Name: name, Problem: name + " is not a setting of " + program}
	}
	// The mistake may be in the prefix, as in UNIBSU_LEASE and UNIBUS-LEASE.
	normalized := strings.ReplaceAll(strings.ToUpper(name), "-", "_")
	if first, rest, _ := strings.Cut(normalized, "_"); slices.Contains(settings, prefix+rest) && similarity(first, "UNIBUS") >= minSimilarity {
		return typo(program, name, prefix+rest)
	}
	return nil
}

func typo(program, name, meant string) *Mistake {
	return &Mistake{Name: name, Problem: name + " is not a setting of " + program + ", did you mean " + meant + "?", IsTypo: true}
}

// minSimilarity is the lowest similarity that counts as a typo. It is that of a word of five letters in which two are swapped.
const minSimilarity = 0.5

// closest returns the variable in names that most resembles word, ignoring the UNIBUS_ prefix of each name. It returns
// "" if none is similar enough.
func closest(word string, names []string) (best string) {
	highest := 0.0
	for _, name := range names {
		if s := similarity(word, strings.TrimPrefix(name, prefix)); s >= minSimilarity && s > highest {
			best, highest = name, s
		}
	}
	return best
}

// similarity returns the share of pairs of neighboring letters that two names have in common (the Dice coefficient).
// Unlike an edit distance, it also finds a name in which a word is missing, or two words are swapped.
func similarity(a, b string) float64 {
	a = "_" + a + "_" // pad the names, so that the first and last letters form pairs too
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
