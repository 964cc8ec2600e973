package surface

import (
	"cmp"
	"go/types"
	"reflect"
	"slices"
	"strings"
)

// results lists the JSON of what commands print: the types of package main with a method Table.
func (l *lister) results() {
	if l.Name != "main" {
		return
	}
	scope := l.Types.Scope()
	for _, name := range scope.Names() {
		if o, ok := scope.Lookup(name).(*types.TypeName); ok && !types.IsInterface(o.Type()) && l.hasMethod(o.Type(), "Table") {
			l.jsonValue(name+" ", o.Type(), "", nil)
		}
	}
}

func (l *lister) hasMethod(t types.Type, name string) bool {
	found, _, _ := types.LookupFieldOrMethod(t, true, l.Types, name)
	_, ok := found.(*types.Func)
	return ok
}

// jsonValue lists a value at a path in the notation of jq. A value that is always present has a line
// more than one that may be omitted, so omitting it later is noticed. outer ends recursive types.
func (l *lister) jsonValue(path string, t types.Type, options string, outer []types.Type) {
	if p, ok := t.Underlying().(*types.Pointer); ok {
		t = p.Elem()
	}
	kind := "object"
	switch u := t.Underlying().(type) {
	case *types.Basic:
		switch {
		case u.Info()&types.IsString != 0, strings.Contains(options, "string"):
			kind = "string"
		case u.Info()&types.IsBoolean != 0:
			kind = "boolean"
		default:
			kind = "number"
		}
	case *types.Slice, *types.Array:
		kind = "array"
	case *types.Interface:
		kind = "any"
	}
	custom := l.hasMethod(t, "MarshalJSON") || l.hasMethod(t, "MarshalText")
	if custom {
		kind = "encoded by " + l.typeText(t)
	}
	l.add("json %s %s", strings.TrimSpace(path), kind)
	if custom || slices.Contains(outer, t) {
		return
	}
	outer = append(outer, t)
	switch u := t.Underlying().(type) {
	case *types.Struct:
		l.jsonFields(path, u, outer)
	case interface{ Elem() types.Type }: // a slice, an array or a map
		l.jsonValue(path+"[]", u.Elem(), "", outer)
	}
}

func (l *lister) jsonFields(path string, s *types.Struct, outer []types.Type) {
	for i := range s.NumFields() {
		f := s.Field(i)
		name, options, _ := strings.Cut(reflect.StructTag(s.Tag(i)).Get("json"), ",")
		t := f.Type()
		if p, ok := t.(*types.Pointer); ok {
			t = p.Elem()
		}
		if inner, ok := t.Underlying().(*types.Struct); ok && f.Embedded() && name == "" {
			l.jsonFields(path, inner, outer)
			continue
		}
		if !f.Exported() || name == "-" {
			continue
		}
		at := path + "." + cmp.Or(name, f.Name())
		if !strings.Contains(options, "omit") {
			l.add("json %s is always present", at)
		}
		l.jsonValue(at, t, options, outer)
	}
}
