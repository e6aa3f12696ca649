// SPDX-License-Identifier: Apache-2.0

// Calls the registry at the URL of its argument through franz-go's client. A panic reports a wrong answer.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/sr"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal(seen, wanted any) {
	if fmt.Sprint(seen) != fmt.Sprint(wanted) {
		panic(fmt.Sprintf("%v, and not %v", seen, wanted))
	}
}

func code(err error) int {
	var refused *sr.ResponseError
	if !errors.As(err, &refused) {
		panic(fmt.Sprintf("no refusal: %v", err))
	}
	return refused.ErrorCode
}

func proto(body string, references ...sr.SchemaReference) sr.Schema {
	return sr.Schema{Schema: `syntax = "proto3"; package franz; ` + body, Type: sr.TypeProtobuf, References: references}
}

func main() {
	client, ctx := must(sr.NewClient(sr.URLs(os.Args[1]))), context.Background()
	with := func(parameters ...sr.Param) context.Context { return sr.WithParams(ctx, parameters...) }
	const base, subject = "franz/base.proto", "franz-value"
	equal(len(must(client.SupportedTypes(ctx))), 3)
	equal(must(client.Contexts(ctx)), []string{"."})

	must(client.CreateSchema(ctx, base, proto("message Base { int32 n = 1; }")))
	sale := func(more string) sr.Schema {
		body := `import "franz/base.proto"; message Sale { Base base = 1; ` + more + "}"
		return proto(body, sr.SchemaReference{Name: base, Subject: base, Version: 1})
	}
	first := must(client.CreateSchema(ctx, subject, sale("")))
	second := must(client.CreateSchema(with(sr.Normalize), subject, sale("string note = 2;")))
	equal([]int{first.Version, second.Version}, []int{1, 2})
	equal(must(client.Subjects(with(sr.SubjectPrefix("franz")))), []string{subject, base})
	equal(must(client.SubjectVersions(ctx, subject)), []int{1, 2})
	equal(must(client.LookupSchema(ctx, subject, sale(""))).ID, first.ID)
	equal(must(client.SchemaByVersion(ctx, subject, -1)).ID, second.ID)
	equal(must(client.SchemaByID(ctx, first.ID)).References, first.References)
	equal(must(client.SchemaByGUID(ctx, first.GUID)).Schema.Schema, first.Schema.Schema)
	equal(must(client.SchemaIDsByGUID(ctx, first.GUID))[0].ID, first.ID)
	equal(must(client.SchemaTextByID(ctx, first.ID)), first.Schema.Schema)
	equal(strings.Contains(must(client.SchemaTextByVersion(ctx, subject, 2)), "note"), true)
	equal(must(client.SubjectsByID(ctx, first.ID)), []string{subject})
	equal(len(must(client.AllSchemas(with(sr.SubjectPrefix("franz"))))), 3)
	equal(len(must(client.SchemaReferences(ctx, base, 1))), 2)

	verdict := must(client.CheckCompatibility(with(sr.Verbose), subject, -2, sale("double note = 2;")))
	equal([]bool{verdict.Is, len(verdict.Messages) > 0}, []bool{false, true})
	equal(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0].Level, sr.CompatNone)
	equal(must(client.CheckCompatibility(ctx, subject, -1, sale("double note = 2;"))).Is, true)
	equal(client.ResetCompatibility(ctx, subject)[0].Err, nil)
	equal(client.Compatibility(with(sr.DefaultToGlobal), subject)[0].Level, sr.CompatBackward)

	equal(client.SetMode(with(sr.Force), sr.ModeImport, subject)[0].Err, nil)
	equal(client.Mode(ctx, subject)[0].Mode, sr.ModeImport)
	imported := must(client.CreateSchemaWithIDAndVersion(ctx, subject, sale("bool old = 9;"), 7000, 9))
	equal([]int{imported.ID, imported.Version}, []int{7000, 9})
	equal(client.ResetMode(ctx, subject)[0].Err, nil)

	equal(code(client.DeleteSchema(ctx, base, 1, sr.SoftDelete)), 42206)
	equal(client.DeleteSchema(ctx, subject, 9, sr.SoftDelete), nil)
	equal(must(client.DeleteSubject(ctx, subject, sr.SoftDelete)), []int{1, 2})
	equal(must(client.SubjectVersions(with(sr.ShowDeleted), subject)), []int{1, 2, 9})
	equal(must(client.DeleteSubject(ctx, subject, sr.HardDelete)), []int{1, 2, 9})
	_, err := client.SchemaByID(ctx, first.ID)
	equal(code(err), 40403)
}
