package daemon

import (
	"encoding/json"
	"reflect"
	"testing"
)

func FuzzCurveAccess(f *testing.F) {
	f.Add(`{"cluster":"c","user":"u","shared":true,"mds":["127.0.0.1:6700"],"password_file":"/p"}`)
	f.Add(`null`)
	f.Fuzz(func(t *testing.T, text string) {
		a, err := decodeCurveAccess(text)
		if err != nil {
			return
		}
		var again curveAccess
		data, _ := json.Marshal(a)
		if err := json.Unmarshal(data, &again); err != nil || len(a.MDS) == 0 || !reflect.DeepEqual(a, again) {
			t.Errorf("%+v came back as %+v: %v", a, again, err)
		}
	})
}
