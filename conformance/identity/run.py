# SPDX-License-Identifier: Apache-2.0
"""The conformance suite of logins: a provider's tokens, single sign-on, certificates and the HTTP back end.

CONSOLE_SCREENSHOTS names a folder that gets a picture of the pages of single sign-on.
"""

import os
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

import backend
import certificates
import single_sign_on
import tokens
from case import Case, Skip, selected
from runner import read_arguments, run_or_list


def main():
    given = read_arguments(__doc__)

    def keycloak():
        if given.absent:
            raise Skip("; ".join(given.absent))
        single_sign_on.run(dict(pair.split("=", 1) for pair in given.paths))

    works = {f"{module.__name__}/{work.__name__}": work for module in (tokens, backend, certificates) for work in module.CASES}
    if given.only == "identity/sql":
        works["sql"] = tokens.sql
    if not given.quick:
        works["keycloak"] = keycloak
    cases = [Case(f"identity/{name}", "", "", "identity", work) for name, work in works.items()]
    run_or_list(selected(cases, given.only), given)


if __name__ == "__main__":
    main()
