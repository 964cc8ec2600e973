package main

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// parsedFiles parses those Go files of the project that wanted chooses by name and text.
func parsedFiles(t *testing.T, positions *token.FileSet, wanted func(name string, text []byte) bool) (all []*ast.File) {
	root := repoRoot(t)
	for _, name := range projectFiles(t) {
		if !strings.HasSuffix(name, ".go") {
			continue
		}
		text, err := os.ReadFile(filepath.Join(root, name))
		if err == nil && wanted(name, text) {
			var file *ast.File
			file, err = parser.ParseFile(positions, name, text, parser.SkipObjectResolution)
			all = append(all, file)
		}
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
	}
	return all
}

// selected returns the two names of an expression such as problem.DiskFull. The first is "" unless it is a plain name.
func selected(n ast.Node) (from, name string) {
	s, ok := n.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	if x, ok := s.X.(*ast.Ident); ok {
		from = x.Name
	}
	return from, s.Sel.Name
}

// kindConstants returns the constants of the type Kind by name.
func kindConstants(files []*ast.File) map[string]problem.Kind {
	kinds := map[string]problem.Kind{}
	for _, file := range files {
		for n := range ast.Preorder(file) {
			if spec, ok := n.(*ast.ValueSpec); ok && file.Name.Name == "problem" && len(spec.Values) == 1 {
				if of, ok := spec.Type.(*ast.Ident); ok && of.Name == "Kind" {
					value, _ := strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)
					kinds[spec.Names[0].Name] = problem.Kind(value)
				}
			}
		}
	}
	return kinds
}

// expectedKinds names the constants that a function passes to ExpectProblem. If it passes a variable, they are the
// constants in its tables.
func expectedKinds(function ast.Node) (names []string) {
	var inTables []string
	hasVariable := false
	for n := range ast.Preorder(function) {
		switch n := n.(type) {
		case *ast.CallExpr:
			if _, called := selected(n.Fun); called != "ExpectProblem" || len(n.Args) != 4 {
				continue
			}
			from, name := selected(n.Args[2])
			hasVariable = hasVariable || from != "problem"
			if from == "problem" {
				names = append(names, name)
			}
		case *ast.CompositeLit:
			for _, element := range n.Elts {
				parts := []ast.Expr{element}
				if pair, ok := element.(*ast.KeyValueExpr); ok {
					parts = []ast.Expr{pair.Key, pair.Value}
				}
				for _, part := range parts {
					if from, name := selected(part); from == "problem" {
						inTables = append(inTables, name)
					}
				}
			}
		}
	}
	if hasVariable {
		return append(names, inTables...)
	}
	return names
}

func TestEveryKindOfProblemIsListedAndProvokedByATest(t *testing.T) {
	files := parsedFiles(t, token.NewFileSet(), func(name string, text []byte) bool {
		if strings.HasSuffix(name, "_test.go") {
			return bytes.Contains(text, []byte(".ExpectProblem("))
		}
		return strings.HasPrefix(name, "internal/problem"+"/")
	})
	var expected []string
	for _, file := range files {
		for _, function := range file.Decls {
			expected = append(expected, expectedKinds(function)...)
		}
	}
	constants, listed := kindConstants(files), problem.Kinds()
	for name, kind := range constants {
		if !slices.Contains(listed, kind) {
			t.Errorf("problem.%s has no severity: add it to bySeverity", name)
		}
		if !slices.Contains(expected, name) {
			t.Errorf("no test that git tracks provokes problem.%s, and checks it with testkit.ExpectProblem", name)
		}
	}
	if distinct := len(slices.Compact(slices.Clone(listed))); len(listed) != len(constants) || distinct != len(listed) {
		t.Errorf("there are %d constants, but Kinds lists %d kinds, of which %d are distinct", len(constants), len(listed), distinct)
	}
}

func TestEveryKindOfProblemHasItsParagraphInTheReference(t *testing.T) {
	const page = "docs/reference/problems.md"
	text, err := os.ReadFile(filepath.Join(repoRoot(t), page))
	if err != nil {
		t.Fatal(err)
	}
	paragraphs := map[problem.Kind]string{}
	for _, section := range strings.Split(string(text), "\n### ")[1:] {
		heading, paragraph, _ := strings.Cut(section, "\n")
		kind := problem.Kind(heading)
		if _, repeated := paragraphs[kind]; repeated || !slices.Contains(problem.Kinds(), kind) {
			t.Errorf("%s: the heading %q is repeated, or no kind of problem", page, heading)
		}
		paragraphs[kind] = strings.TrimSpace(paragraph)
	}
	for _, kind := range problem.Kinds() {
		severity := string(kind.Severity())
		if want := strings.ToUpper(severity[:1]) + severity[1:] + "."; !strings.HasPrefix(paragraphs[kind], want) {
			t.Errorf("%s needs the heading \"### %s\", and then a paragraph that begins with %q", page, kind, want)
		}
	}
}

var (
	textField = regexp.MustCompile(`^(What|Means|Do|Trouble|Reasons)$`)
	matcher   = regexp.MustCompile(`^(Contains|HasPrefix|HasSuffix|Cut|Index|LastIndex|Split|EqualFold)`)
)

// decisionsByText returns the expressions that look into a field with a text for people, or compare it with a literal
// that is not empty.
func decisionsByText(file *ast.File) (found []ast.Node) {
	hasText := func(e ast.Expr) bool {
		for n := range ast.Preorder(e) {
			if _, name := selected(n); textField.MatchString(name) {
				return true
			}
		}
		return false
	}
	isWords := func(e ast.Expr) bool {
		literal, ok := e.(*ast.BasicLit)
		return ok && literal.Kind == token.STRING && len(literal.Value) > len(`""`)
	}
	for n := range ast.Preorder(file) {
		decides := false
		switch n := n.(type) {
		case *ast.CallExpr:
			from, name := selected(n.Fun)
			decides = from == "strings" && matcher.MatchString(name) && slices.ContainsFunc(n.Args, hasText)
		case *ast.BinaryExpr:
			decides = (n.Op == token.EQL || n.Op == token.NEQ) && (isWords(n.X) && hasText(n.Y) || isWords(n.Y) && hasText(n.X))
		case *ast.SwitchStmt:
			_, name := selected(n.Tag)
			decides = textField.MatchString(name)
		}
		if decides {
			found = append(found, n)
		}
	}
	return found
}

func TestNoCodeDecidesByTheWordsOfAProblem(t *testing.T) {
	positions := token.NewFileSet()
	for _, file := range parsedFiles(t, positions, func(name string, text []byte) bool {
		return !strings.HasSuffix(name, "_test.go") &&
			slices.ContainsFunc([]string{".What", ".Means", ".Do", ".Trouble", ".Reasons"}, func(field string) bool { return bytes.Contains(text, []byte(field)) })
	}) {
		for _, n := range decisionsByText(file) {
			t.Errorf("%s decides by a text that any release may change: use the Kind, Subject or Facts", positions.Position(n.Pos()))
		}
	}
	for code, want := range map[string]int{
		`_ = strings.HasPrefix(s.Problems[0].What, "a")`: 1, `_, _, _ = strings.Cut(strings.ToLower(c.Trouble), ";")`: 1, `_ = "a" != s.Reasons[0]`: 1,
		`switch p.Do {}`: 1, `_ = p.What == ""`: 0, `_ = strings.Join(s.Reasons, "; ")`: 0, `_ = p.Kind == "a"`: 0,
	} {
		if file, err := parser.ParseFile(positions, "", "package p; func f() {"+code+"}", 0); err != nil || len(decisionsByText(file)) != want {
			t.Errorf("the check misjudges %s (%v)", code, err)
		}
	}
}
