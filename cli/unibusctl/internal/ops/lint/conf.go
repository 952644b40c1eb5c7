package lint

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// This file reads a configuration with nats-server's own parser. That parser doesn't report which files are included or
// which blocks are replaced by later ones, and some bad includes make it crash the process. So the scan in
// conf_scan.go runs first, to find these cases.

// confPos is a position in a nats-server configuration file.
type confPos struct {
	file string
	line int
}

type confKind int

const (
	confMap confKind = iota
	confArray
	confString
	confNumber
	confBool
)

// confValue is a value in a nats-server configuration. kind determines which of text, fields and items is set. A nil
// *confValue stands for a missing value, and all methods accept it.
type confValue struct {
	kind      confKind
	pos       confPos     // position of the value, or of the variable's definition if it is a variable
	text      string      // a scalar as in the file, without quotes and escapes
	num       float64     // set for a confNumber
	boolValue bool        // set for a confBool
	fields    []confField // sorted by position
	items     []*confValue
}

type confField struct {
	key   string // as in the file
	name  string // the usual spelling of key
	value *confValue
}

// lookup returns the value at a dotted path of keys in their usual spelling, such as "cluster.listen", or nil. If a key
// is there in several spellings, it takes the last. checkRivalKeys reports that case.
func (v *confValue) lookup(path string) *confValue {
	for name := range strings.SplitSeq(path, ".") {
		values := v.lookupAll(name)
		if len(values) == 0 {
			return nil
		}
		v = values[len(values)-1]
	}
	return v
}

// lookupAll returns the values under every spelling of a key in v. For some settings, such as exports, the server
// merges them.
func (v *confValue) lookupAll(name string) (values []*confValue) {
	if v == nil {
		return nil
	}
	for _, f := range v.fields {
		if f.name == name {
			values = append(values, f.value)
		}
	}
	return values
}

// canonical returns a normalized text form of v for comparisons. It ignores layout, and the order and case of keys.
func (v *confValue) canonical() string {
	var parts []string
	switch v.kind {
	case confMap:
		for _, f := range v.fields {
			parts = append(parts, strconv.Quote(strings.ToLower(f.key))+":"+f.value.canonical())
		}
		slices.Sort(parts)
		return "{" + strings.Join(parts, ",") + "}"
	case confArray:
		for _, item := range v.items {
			parts = append(parts, item.canonical())
		}
		return "[" + strings.Join(parts, ",") + "]"
	default:
		return strconv.Quote(v.text)
	}
}

func (v *confValue) string() string {
	if v == nil {
		return ""
	}
	return v.text
}

func (v *confValue) isTrue() bool { return v != nil && v.boolValue }

// number returns a numeric value. Its suffix is applied: 1K is 1000, 1KB is 1024.
func (v *confValue) number() (float64, bool) {
	if v == nil || v.kind != confNumber {
		return 0, false
	}
	return v.num, true
}

// list returns the items of an array, or any other value as a list of one. The
// server accepts both for subjects, URLs and keys.
func (v *confValue) list() []*confValue {
	switch {
	case v == nil:
		return nil
	case v.kind == confArray:
		return v.items
	}
	return []*confValue{v}
}

func (v *confValue) strings() []string {
	var out []string
	for _, item := range v.list() {
		out = append(out, item.text)
	}
	return out
}

// walk calls visit for v and every value in it, with the value's key. Items of a
// list have the key of the list.
func (v *confValue) walk(key string, visit func(key string, v *confValue)) {
	visit(key, v)
	for _, f := range v.fields {
		f.value.walk(f.key, visit)
	}
	for _, item := range v.items {
		item.walk(key, visit)
	}
}

// confError is an error in a configuration, with its position and a fix.
type confError struct {
	pos     confPos
	problem string
	fix     string
	readErr error // set if the file could not be read, nil if its text is wrong

	variable string // the variable that has no value, if that is the problem
}

func (e *confError) Error() string {
	return fmt.Sprintf("%s:%d: %s", e.pos.file, e.pos.line, e.problem)
}

func (e *confError) Unwrap() error { return e.readErr }

// confFile is a parsed configuration, including all its files.
type confFile struct {
	root     *confValue
	files    []string // in the order of their includes
	replaced []replacedBlock

	environmentRefs []confKey // the variables whose values came from the environment of this process

	tree       map[string]any // result of the parser
	rawValues  map[confKey]string
	size       int                // total bytes of all files
	tokenCount int                // total tokens of all files
	fileOrder  map[string]int     // where each path first appears in files
	unclosed   map[string]confPos // for each file that ends inside a block, list or text, the start of the innermost one
	variables  map[string]bool    // the names that values refer to, and whether the environment defines each
}

// replacedBlock is a configuration block that has no effect because a later block with the same name replaces it.
type replacedBlock struct {
	name           string
	newPos, oldPos confPos
}

// confKey identifies a configuration key by name and position. It indexes confFile.rawValues, which keeps each value's source
// text because the parser expands 1m to 1000000 and variables to their values.
type confKey struct {
	pos confPos
	key string
}

// readConf parses path and all included files. A variable that no file defines
// comes from the environment of this process.
func readConf(path string) (*confFile, error) {
	c, err := scanConf(path)
	if err != nil {
		return nil, err
	}
	tree, err := c.parse(path)
	if err != nil {
		return nil, err
	}
	c.tree = tree
	c.root = c.toConfValue("" /* path */, "" /* key */, tree)
	return c, nil
}

// parse parses the configuration at path with the server's own parser. Call it only after scanConf has returned c.
func (c *confFile) parse(path string) (tree map[string]any, err error) {
	start := confPos{path, 1}
	defer func() {
		if recover() != nil { // the parser panics on some unbalanced brackets
			err = &confError{
				pos: start, problem: "the nats-server configuration parser cannot read this file, or a file that it includes",
				fix: "check its brackets and quotes",
			}
		}
	}()
	tree, err = conf.ParseFileWithChecks(path)
	if err != nil {
		return nil, c.locateParseError(err, path)
	}
	if err := new(expansion).measure(tree, 0 /* depth */); err != nil {
		return nil, limitError(start, err)
	}
	return tree, nil
}

var (
	parseErrorPattern   = regexp.MustCompile(`^(?:Parse error|variable reference for '([^']*)') on line (\d+)(?:: '(.*)'| .*)$`)
	includeErrorPattern = regexp.MustCompile(`^error parsing include file '(.*?)', `)
)

// locateParseError converts an error from the nats-server configuration parser to a confError with a position. If the file
// ends inside a block, the position is the start of the innermost open block.
func (c *confFile) locateParseError(err error, path string) error {
	// The message has one prefix for each include that leads to the file with the error.
	problem := err.Error()
	for m := includeErrorPattern.FindStringSubmatch(problem); m != nil; m = includeErrorPattern.FindStringSubmatch(problem) {
		path = filepath.Join(filepath.Dir(path), m[1])
		problem = problem[len(m[0]):]
	}
	confErr := &confError{pos: confPos{path, 1}, problem: problem, fix: "correct the line; nats-server -t shows what it expects"}

	// m[1] is the name of an undefined variable, m[2] the line, and m[3] the parser's message.
	m := parseErrorPattern.FindStringSubmatch(problem)
	if m == nil {
		return confErr
	}
	confErr.pos.line, _ = strconv.Atoi(m[2])
	unclosedPos, isUnclosed := c.unclosed[path]
	switch {
	case m[1] != "":
		confErr.variable = m[1]
		confErr.problem = "nothing defines $" + m[1] + ": the server would not start"
		confErr.fix = "set " + m[1] + " before this line; an included file does not see the variables of the file that includes it, " +
			"and the server does not see those of your shell"
	case isUnclosed:
		confErr.pos = unclosedPos
		confErr.problem = "this block, list or text is never closed"
		confErr.fix = "add the missing bracket or quote"
	default:
		confErr.problem = m[3]
	}
	return confErr
}

// confToken is a value returned by the nats-server configuration parser, together with the position of its key.
type confToken interface {
	Value() any
	Line() int
	SourceFile() string
}

func tokenPos(t confToken) confPos { return confPos{t.SourceFile(), t.Line()} }

// toConfValue recursively converts a value from nats-server's parser into a confValue. key is the value's key, or ""
// for the root and for list items. path leads to the value, in the form that nodeconf.UsualName takes.
func (c *confFile) toConfValue(path, key string, parsed any) *confValue {
	v := &confValue{}
	sourceText := ""
	if token, ok := parsed.(confToken); ok {
		v.pos = tokenPos(token)
		parsed = token.Value()
		sourceText = c.rawValues[confKey{v.pos, key}]

		// For a reference to a top-level variable, use the position and text of the variable's definition.
		if name, ok := strings.CutPrefix(sourceText, "$"); ok {
			if definition, ok := c.tree[name].(confToken); ok {
				v.pos = tokenPos(definition)
				sourceText = c.rawValues[confKey{v.pos, name}]
			}
		}
	}

	switch x := parsed.(type) {
	case map[string]any:
		for fieldKey, value := range x {
			name := nodeconf.UsualName(path, fieldKey)
			v.fields = append(v.fields, confField{fieldKey, name, c.toConfValue(childPath(path, name), fieldKey, value)})
		}
		slices.SortFunc(v.fields, func(a, b confField) int {
			return cmp.Or(c.comparePos(a.value.pos, b.value.pos), cmp.Compare(a.key, b.key))
		})

		// For a block in a list, the parser returns the position of its end. Use that of its first field instead.
		if key == "" && len(v.fields) > 0 {
			v.pos = v.fields[0].value.pos
		}
	case []any:
		v.kind = confArray
		for _, item := range x {
			v.items = append(v.items, c.toConfValue(path, "" /* key */, item))
		}
	case bool:
		v.kind = confBool
		v.boolValue = x
		v.text = strconv.FormatBool(x)
	case int64:
		v.kind = confNumber
		v.num = float64(x)
		v.text = strconv.FormatInt(x, 10)
	case float64:
		v.kind = confNumber
		v.num = x
		v.text = strconv.FormatFloat(x, 'g', -1, 64)
	default:
		v.kind = confString
		v.text = fmt.Sprint(x)
	}

	// Keep numbers and booleans as they were written, such as "1m" rather than "1000000".
	isConverted := v.kind == confNumber || v.kind == confBool
	if isConverted && sourceText != "" && sourceText[0] != '$' {
		v.text = sourceText
	}
	return v
}

// childPath appends a key's usual name to the path of its block. All accounts have the same path.
func childPath(path, name string) string {
	switch path {
	case "":
		return name
	case "accounts":
		return "accounts.*"
	}
	return path + "." + name
}

// comparePos orders positions by the order in which their files were included, and then by line.
func (c *confFile) comparePos(a, b confPos) int {
	return cmp.Or(cmp.Compare(c.fileOrder[a.file], c.fileOrder[b.file]), cmp.Compare(a.line, b.line))
}
