// Package configfile reads the YAML files of settings. Its errors are usage errors that name the file.
package configfile

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

// The parser's time and memory grow with the square of the keys and of the nesting, so these limits come first.
const (
	maxBytes   = 1 << 20
	maxContent = 32 << 10 // without the lines of comments
	maxTokens  = 2048
	maxNesting = 8
)

// Read returns the text of a file, or fs.ErrNotExist.
func Read(path string) (string, error) {
	text, err := textfile.Read(path, maxBytes)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", plain.UsageErrorf("configuration file: %v", err)
	}
	return text, err
}

// File has the settings of one file.
type File struct {
	Values map[string]any
	// Written has the numbers as they stand in the file, by key: YAML reads 2026.10 as 2026.1.
	Written map[string]string
	// Warning says what was ignored, or is "".
	Warning string
}

// Parse reads settings.
func Parse(path, text string) (f File, err error) {
	documents, err := decode(path, text, &f.Values)
	if err != nil || len(documents) == 0 {
		return f, err
	}
	if len(documents) > 1 {
		f.Warning = fmt.Sprintf("%s: the settings from line %d on are ignored, as they are a second YAML document: remove the --- above them", path, documents[1].GetToken().Position.Line)
	}
	f.Written = map[string]string{}
	if mapping, ok := documents[0].(*ast.MappingNode); ok {
		for _, pair := range mapping.Values {
			if kind := pair.Value.Type(); kind == ast.IntegerType || kind == ast.FloatType {
				f.Written[pair.Key.GetToken().Value] = pair.Value.GetToken().Value
			}
		}
	}
	return f, nil
}

// Unmarshal is yaml.Unmarshal within the limits.
func Unmarshal(path, text string, into any) error {
	_, err := decode(path, text, into)
	return err
}

// decode unmarshals the first document, and returns all that are not empty.
func decode(path, text string, into any) (documents []ast.Node, err error) {
	tokens, err := tokenize(text)
	if err != nil {
		return nil, plain.UsageErrorf("configuration file %s %v", path, err)
	}
	file, err := parser.Parse(tokens, 0)
	if err == nil {
		for _, d := range file.Docs {
			if d.Body != nil && d.Body.Type() != ast.DirectiveType {
				documents = append(documents, d.Body)
			}
		}
		if len(documents) > 0 {
			err = yaml.NodeToValue(documents[0], into)
		}
	}
	if err != nil {
		return nil, plain.UsageErrorf("configuration file %s: want YAML lines like `data_dir: PATH`: %s", path, explain(text, err))
	}
	return documents, nil
}

func tokenize(text string) (token.Tokens, error) {
	var content strings.Builder
	for line := range strings.Lines(text) {
		// Web pages and word processors put no-break spaces where people see spaces.
		line = strings.TrimRight(strings.Replace(line, ":\u00a0", ": ", 1), " \t\n\u00a0")
		if rest := strings.TrimLeft(line, " \t\u00a0"); !strings.HasPrefix(rest, "#") {
			content.WriteString(strings.ReplaceAll(line[:len(line)-len(rest)], "\u00a0", " ") + rest)
		}
		content.WriteByte('\n')
		if content.Len() > maxContent {
			return nil, fmt.Errorf("has more than %d bytes besides its comments: is it the right file?", maxContent)
		}
	}
	tokens, depth := lexer.Tokenize(content.String()), 0
	for i, t := range tokens {
		switch t.Type {
		case token.SequenceStartType, token.MappingStartType:
			depth++
		case token.SequenceEndType, token.MappingEndType:
			depth--
		}
		// The lexer has replaced the bytes, so a path would name another directory.
		if t.Type != token.CommentType && strings.ContainsRune(t.Value, utf8.RuneError) && !utf8.ValidString(text) {
			return nil, fmt.Errorf("has a value in line %d that is not UTF-8: save it as UTF-8", t.Position.Line)
		}
		if depth > maxNesting {
			return nil, fmt.Errorf("nests brackets more than %d deep in line %d: is it the right file?", maxNesting, t.Position.Line)
		} else if i == maxTokens {
			return nil, fmt.Errorf("has more than %d YAML tokens: is it the right file?", maxTokens)
		}
	}
	return tokens, nil
}

// mistakes are the usual reasons why a line is no YAML.
var mistakes = []struct{ pattern, cure string }{
	{`^\s*(export\s+)?[\w-]+\s*=`, "has = where YAML has a colon and a space"},
	{`^ *\t\s*[^\s#]`, "is indented with a tab: use spaces"},
	{`^[\w-]+:[^\s\x{a0}]`, "needs a space after the colon"},
	{`^[^"'#]*\[[0-9a-fA-F:]+\]:\d`, "has an IPv6 address, which needs quotes"},
	{`^\s*(//|;)`, "is a comment of another language: begin it with #"},
	{`^\[\w+\]`, "begins a section, and this file has none"},
}

// explain does not repeat a line, which may have a token.
func explain(text string, err error) string {
	for _, m := range mistakes {
		pattern := regexp.MustCompile(m.pattern)
		for i, line := range strings.Split(text, "\n") {
			if pattern.MatchString(line) {
				return fmt.Sprintf("line %d %s", i+1, m.cure)
			}
		}
	}
	return regexp.MustCompile(`^\[(\d+):(\d+)\]`).ReplaceAllString(strings.TrimSpace(yaml.FormatError(err, false, false)), "line $1, column $2:")
}
