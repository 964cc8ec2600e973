package control

import (
	"encoding/json/v2"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

type object = map[string]any

// OpenAPI describes the calls that some remote caller may make, as OpenAPI 3.1.
func (r *Remote) OpenAPI(version string) ([]byte, error) {
	text := object{"type": "string"}
	paths, schemas := object{}, object{"Error": object{"type": "object", "properties": object{"error": text, "reason": text}}}
	body := func(description string, schema object) object {
		return object{"description": description, "content": object{"application/json": object{"schema": schema}}}
	}
	for name, m := range r.Server.methods {
		if row := rules[name]; row.level != nobody {
			paths[CallPath+name] = object{"post": object{
				"operationId": name, "tags": []any{m.description.Parent().Name()}, "description": row.describe(),
				"requestBody": body("The request.", refer(schemas, m.description.Input())),
				"responses": object{
					"200":     body("The reply.", refer(schemas, m.description.Output())),
					"default": body("The call has failed.", object{"$ref": schemaPath + "Error"}),
				},
			}}
		}
	}
	return json.Marshal(object{
		"openapi": "3.1.0", "info": object{"title": "curve-nbd", "version": version}, "paths": paths, "security": []any{object{"certificate": []any{}}},
		"components": object{"schemas": schemas, "securitySchemes": object{"certificate": object{"type": "mutualTLS"}}},
	}, json.Deterministic(true))
}

func (r rule) describe() string {
	text := map[level]string{admins: "For admins.", viewers: "For admins and viewers."}[r.level]
	switch {
	case r.tenants == nil:
		return text
	case len(r.tenants) == 0:
		return text + " Also for tenants."
	}
	verb := "may"
	if slices.Contains(slices.Collect(maps.Values(r.tenants)), required) {
		verb = "must"
	}
	return text + " Also for tenants, who " + verb + " set " + strings.Join(slices.Sorted(maps.Keys(r.tenants)), ", ") + "."
}

const schemaPath = "#/components/schemas/"

// refer returns a reference to the schema of a message, and adds that to schemas.
func refer(schemas object, m protoreflect.MessageDescriptor) object {
	name := strings.TrimPrefix(string(m.FullName()), "curve.nbd.")
	if schemas[name] == nil {
		properties := object{}
		schemas[name] = object{"type": "object", "properties": properties}
		for f := range fieldsOf(m) {
			schema := object{"type": jsonType(f)}
			switch {
			case f.Message() != nil:
				schema = refer(schemas, f.Message())
			case hasJSON(f):
				schema = object{"description": "What the command prints with -o json."}
			case jsonType(f) == "integer":
				schema["format"] = "int64"
			}
			if f.IsList() {
				schema = object{"type": "array", "items": schema}
			}
			properties[string(f.Name())] = schema
		}
	}
	return object{"$ref": schemaPath + name}
}
