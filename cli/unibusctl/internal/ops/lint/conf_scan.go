package lint

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// This file goes through a configuration before nats-server's parser does. It enforces the limits, and collects what
// that parser doesn't tell: the included files, the source text of values, and blocks that replace earlier ones.

// scanConf scans the configuration file at path and its includes. If it succeeds, they are safe to parse.
func scanConf(path string) (*confFile, error) {
	c := &confFile{
		rawValues: map[confKey]string{}, fileOrder: map[string]int{}, unclosed: map[string]confPos{}, variables: map[string]bool{},
	}
	start := confPos{path, 1}
	_, err := c.scanFile(path, start, nil /* includeStack */, newConfBlock(start))
	return c, err
}

// confBlock is a block, list or quoted string that the scan has opened and not yet closed.
type confBlock struct {
	pos    confPos
	blocks map[string]confPos // the blocks inside, by name
}

func newConfBlock(pos confPos) *confBlock { return &confBlock{pos, map[string]confPos{}} }

// scanFile scans the file at path and those that it includes, and returns their top-level keys. includePos is the
// position of the include directive that named path, outerBlock is the block around it, and includeStack lists the
// files that are including this one.
func (c *confFile) scanFile(path string, includePos confPos, includeStack []string, outerBlock *confBlock) (topKeys []string, err error) {
	if slices.Contains(includeStack, path) {
		return nil, &confError{pos: includePos, problem: "includes itself through " + path, fix: "remove the include"}
	}
	if len(includeStack) > maxIncludeDepth {
		return nil, &confError{pos: includePos, problem: errIncludesTooDeep.Error(), fix: "join some of the files"}
	}
	if len(c.files) == maxConfFiles {
		return nil, &confError{pos: includePos, problem: errTooManyFiles.Error(), fix: "join some of the files"}
	}

	data, err := c.readWithinTotalLimit(path)
	switch {
	case errors.Is(err, errTooLarge):
		return nil, limitError(confPos{path, 1}, errTooLarge)
	case errors.Is(err, fs.ErrNotExist) && len(includeStack) > 0:
		return nil, missingIncludeError(path, includePos)
	case err != nil:
		return nil, &confError{pos: includePos, problem: err.Error(), fix: "run as a user who may read the configuration", readErr: err}
	}

	if _, isRepeated := c.fileOrder[path]; !isRepeated {
		c.fileOrder[path] = len(c.files)
	}
	c.files = append(c.files, path)
	includeStack = append(slices.Clip(includeStack), path)
	if bytes.HasPrefix(data, []byte("\uFEFF")) || bytes.ContainsRune(data, 0) { // UTF-16 has a zero byte beside each Latin letter
		return nil, &confError{
			pos: confPos{path, 1}, problem: "it has the byte order mark or the encoding of Notepad, and nats-server would not start",
			fix: "save it as UTF-8 without a byte order mark (BOM)",
		}
	}

	s := &fileScan{conf: c, includeStack: includeStack, pos: confPos{path, 1}, openBlocks: []*confBlock{outerBlock}, keys: map[string]bool{}}
	err = s.scan(string(data))
	return s.topKeys, err
}

// fileScan is the state of the scan of one file.
type fileScan struct {
	conf         *confFile
	includeStack []string // ends with this file
	pos          confPos  // of the current token
	openBlocks   []*confBlock
	lastKey      confKey         // the key that is waiting for its value, if any
	keys         map[string]bool // all keys so far, each of which defines a variable
	topKeys      []string
	keyedDepth   int // how many of openBlocks are values, as opposed to the braces around a JSON file
}

// scan records in s.conf what the tokens of text show.
func (s *fileScan) scan(text string) error {
	linesCountedTo := 0 // s.pos.line has counted the line breaks up to this offset
	for token := range lexConf(text) {
		s.pos.line += strings.Count(text[linesCountedTo:token.offset], "\n")
		linesCountedTo = token.offset
		if err := s.addToken(token); err != nil {
			return err
		}

		s.conf.tokenCount++
		switch {
		case s.conf.tokenCount > maxConfTokens:
			return limitError(s.pos, errTooManyTokens)
		case len(token.text) > maxTokenSize && token.kind != lexemeComment:
			return limitError(s.pos, errTokenTooLong)
		case len(s.conf.variables) > maxVariables:
			return limitError(s.pos, errTooManyVariables)
		case len(s.openBlocks) > maxConfDepth+1:
			return limitError(s.pos, errTooDeep)
		}
	}

	if len(s.openBlocks) > 1 {
		s.conf.unclosed[s.pos.file] = s.currentBlock().pos
	}
	return nil
}

func (s *fileScan) currentBlock() *confBlock { return s.openBlocks[len(s.openBlocks)-1] }

func (s *fileScan) addToken(token lexeme) error {
	key := s.lastKey
	s.lastKey = confKey{}

	switch token.kind {
	case lexemeKey:
		s.lastKey = confKey{s.pos, token.text}
		s.addKey(token.text)
	case lexemeValue:
		s.addValue(key, token.text)
	case lexemeInclude:
		return s.include(token.text)
	case lexemeOpen:
		s.openBlock(key, token.text)
	case lexemeClose:
		s.openBlocks = s.openBlocks[:len(s.openBlocks)-1]
		s.keyedDepth = max(0, s.keyedDepth-1)
	}

	// Treat an unterminated quote as an open block, so that a parse error points to it.
	if token.isUnclosed {
		s.openBlocks = append(s.openBlocks, newConfBlock(s.pos))
	}
	return nil
}

func (s *fileScan) addKey(key string) {
	s.keys[key] = true
	if s.keyedDepth == 0 {
		s.topKeys = append(s.topKeys, key)
	}
}

// addValue records the source text of a value. key is empty for a list item.
func (s *fileScan) addValue(key confKey, text string) {
	if key.key != "" {
		s.conf.rawValues[key] = text
	}

	// The parser takes a bcrypt hash, such as $2a$11$abc, as plain text.
	if name, isVariable := strings.CutPrefix(text, "$"); isVariable && !strings.HasPrefix(name, "2a$") {
		s.addVariableRef(name)
	}
}

func (s *fileScan) addVariableRef(name string) {
	c := s.conf
	isFromEnvironment, isKnown := c.variables[name]
	if !isKnown {
		isFromEnvironment = isInEnvironment(name)
		c.variables[name] = isFromEnvironment
	}
	if isFromEnvironment && !s.keys[name] {
		c.environmentRefs = append(c.environmentRefs, confKey{s.pos, name})
	}
}

func (s *fileScan) include(name string) error {
	keys, err := s.conf.scanFile(filepath.Join(filepath.Dir(s.pos.file), name), s.pos, s.includeStack, s.currentBlock())
	for _, key := range keys {
		s.addKey(key)
	}
	return err
}

// openBlock starts the block or list that is the value of key. key is empty for a list item.
func (s *fileScan) openBlock(key confKey, bracket string) {
	// A block with the same name as an earlier one in the same parent replaces it.
	name := strings.ToLower(key.key)
	siblings := s.currentBlock().blocks
	if earlierPos, ok := siblings[name]; ok && name != "" && bracket == "{" {
		s.conf.replaced = append(s.conf.replaced, replacedBlock{key.key, key.pos, earlierPos})
	}
	siblings[name] = key.pos

	s.openBlocks = append(s.openBlocks, newConfBlock(s.pos))
	if name != "" || s.keyedDepth > 0 {
		s.keyedDepth++
	}
}

// missingIncludeError describes an include directive at includePos that names path, a file that doesn't exist.
func missingIncludeError(path string, includePos confPos) error {
	err := &confError{
		pos: includePos, problem: fmt.Sprintf("the included file %s does not exist: the server would not start", path),
		fix: "create it, it may be empty, or remove the include (paths are relative to this file)",
	}
	if strings.HasSuffix(filepath.ToSlash(includePos.file), nodeconf.CommonConf) {
		err.problem += ". Only nats.conf itself is copied to the nodes, not the files that it includes"
		err.fix = "replace the include in nats.conf with the contents of that file"
	}
	return err
}
