package control

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"iter"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Protobuf's own JSON would have the names of volumes in base64, and sizes as strings. Ours has text and numbers, as the
// output of commands does.

var bytesAsText = json.WithUnmarshalers(json.UnmarshalFromFunc(func(d *jsontext.Decoder, into *[]byte) error {
	var text string
	err := json.UnmarshalDecode(d, &text)
	*into = []byte(text)
	return err
}))

// DecodeJSON fills in a request. An empty text is an empty request. Its errors wrap backend.ErrInvalid.
func DecodeJSON(text []byte, req proto.Message) error {
	if len(text) > MaxRequestBytes {
		return fmt.Errorf("%w: a request has at most %d bytes", backend.ErrInvalid, MaxRequestBytes)
	}
	if text = bytes.TrimSpace(bytes.TrimPrefix(text, []byte("\ufeff"))); len(text) == 0 {
		return nil
	}
	var into any = req
	if req.ProtoReflect().Descriptor().Fields().Len() == 0 { // The library refuses a struct whose fields are all unexported.
		into = new(struct{})
	}
	err := json.Unmarshal(text, into, bytesAsText, json.RejectUnknownMembers(true))
	if wrong, inField := errors.AsType[*json.SemanticError](err); inField {
		var names []string
		for f := range fieldsOf(req.ProtoReflect().Descriptor()) {
			names = append(names, fmt.Sprintf("%s (%s)", f.Name(), jsonType(f)))
		}
		return fmt.Errorf("%w: %.80q in the request is unknown or has the wrong type: the fields are %s", backend.ErrInvalid, wrong.JSONPointer, cmp.Or(strings.Join(names, ", "), "none"))
	} else if err != nil {
		return fmt.Errorf("%w: the request is no JSON in UTF-8: %.200v", backend.ErrInvalid, err)
	}
	return nil
}

// EncodeJSON returns a reply with all its fields, also the empty ones.
func EncodeJSON(reply proto.Message) ([]byte, error) {
	return json.Marshal(objectOf(reply.ProtoReflect()), json.Deterministic(true))
}

func objectOf(m protoreflect.Message) map[string]any {
	object := map[string]any{}
	for f := range fieldsOf(m.Descriptor()) {
		if f.IsList() {
			list := make([]any, m.Get(f).List().Len())
			for i := range list {
				list[i] = valueOf(f, m.Get(f).List().Get(i))
			}
			object[string(f.Name())] = list
		} else if m.Has(f) || !f.HasPresence() {
			object[string(f.Name())] = valueOf(f, m.Get(f))
		}
	}
	return object
}

func valueOf(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch {
	case f.Message() != nil:
		return objectOf(v.Message())
	case hasJSON(f) && len(v.Bytes()) == 0:
		return nil
	case hasJSON(f):
		return jsontext.Value(v.Bytes())
	case f.Kind() == protoreflect.BytesKind:
		return plain.Valid(string(v.Bytes()))
	}
	return v.Interface()
}

// hasJSON reports whether the bytes of a field are JSON, which a reply embeds.
func hasJSON(f protoreflect.FieldDescriptor) bool {
	return f.Kind() == protoreflect.BytesKind && (strings.HasSuffix(string(f.Name()), "json") || f.Name() == "problem")
}

// jsonType returns the type of a field's value, or of the elements of a list.
func jsonType(f protoreflect.FieldDescriptor) string {
	switch f.Kind() {
	case protoreflect.MessageKind:
		return "object"
	case protoreflect.BoolKind:
		return "boolean"
	case protoreflect.StringKind, protoreflect.BytesKind:
		return "string"
	}
	return "integer"
}

func fieldsOf(m protoreflect.MessageDescriptor) iter.Seq[protoreflect.FieldDescriptor] {
	return func(yield func(protoreflect.FieldDescriptor) bool) {
		for i := range m.Fields().Len() {
			if !yield(m.Fields().Get(i)) {
				return
			}
		}
	}
}
