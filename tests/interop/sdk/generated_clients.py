"""The clients that openapi-generator makes of `/v1/openapi.json`, against a plain `minimq`. `../generated.sh` starts it.

Each program of `../generated` takes a URL, a topic and a file. It sends that file and a batch, and receives and acknowledges both messages.
It prints the body and the born time of each, and then the group's backlog. Each is type-checked against its generated client.
"""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from urllib.request import urlretrieve

from harness import BIN, HERE, INSTALLED, Processes, equal

GENERATOR = "openapi-generator-cli"
GENERATOR_VERSION = "7.27.0"
PROGRAMS = HERE.parent / "generated"
# The first build of a client also downloads its libraries.
BUILD_LIMIT = 900
Command = list[str | Path]


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=BUILD_LIMIT)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def generate(folder: Path, *options: str) -> None:
    jar = INSTALLED / f"{GENERATOR}-{GENERATOR_VERSION}.jar"
    if not jar.exists():
        artifact = f"org.openapitools:{GENERATOR}:{GENERATOR_VERSION}"
        run(folder, "mvn", "-q", "-B", "dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={INSTALLED}")
    run(folder, "java", "-jar", jar, "generate", "-i", "../openapi.json", "--global-property", "apiTests=false,modelTests=false", *options)


def build_go(folder: Path) -> Command:
    generate(folder, "-g", "go", "-o", "api", "-p", "withGoMod=false")
    shutil.copy(PROGRAMS / "main.go", folder)
    run(folder, "go", "mod", "init", "example.com/jobs")
    equal(run(folder, "gofmt", "-l", "main.go"), "")
    run(folder, "go", "vet", ".")
    return ["go", "run", "."]


def build_java(folder: Path) -> Command:
    generate(folder, "-g", "java")
    run(folder, "mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars", "-DincludeScope=compile")
    run(folder, "javac", "-proc:none", "-cp", "jars/*", "-d", "classes", *(folder / "src/main").rglob("*.java"))
    run(folder, "javac", "-Xlint:all,-path", "-Werror", "-proc:none", "-cp", "classes:jars/*", "-d", "classes", PROGRAMS / "Main.java")
    return ["java", "-cp", "classes:jars/*", "Main"]


def build_python(folder: Path) -> Command:
    generate(folder, "-g", "python")
    shutil.copy(PROGRAMS / "main.py", folder)
    run(folder, "python3", "-m", "venv", "venv")
    run(folder, "venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", "-r", "requirements.txt")
    linters = INSTALLED / "python/bin"
    for check in (["check"], ["format", "--check"]):
        run(folder, linters / "ruff", *check, "--no-cache", "--config", HERE / "pyproject.toml", "main.py")
    run(folder, linters / "mypy", "--config-file=", "--strict", "--follow-imports=silent", "--python-executable=venv/bin/python", "main.py")
    return ["venv/bin/python", "main.py"]


def build_typescript(folder: Path) -> Command:
    generate(folder, "-g", "typescript-fetch")
    shutil.copy(PROGRAMS / "main.ts", folder)
    (folder / "node_modules").symlink_to(INSTALLED / "node/node_modules")
    options = ["--strict", "--skipLibCheck", "--module", "commonjs", "--target", "es2022", "--types", "node"]
    run(folder, "node_modules/.bin/tsc", *options, "main.ts")
    return ["node", "main.js"]


BUILDS: dict[str, Callable[[Path], Command]] = {"Go": build_go, "Java": build_java, "Python": build_python, "TypeScript": build_typescript}


def check(folder: Path, url: str, language: str) -> None:
    client = folder / language
    client.mkdir()
    program = BUILDS[language](client)
    started_ms = int(time.time() * 1000)
    *jobs, backlog = run(client, *program, url, language, folder / "body").splitlines()
    born_ms = dict(job.split() for job in jobs)
    equal((sorted(born_ms), backlog), (["batched", "single"], "0"))
    assert all(started_ms <= int(ms) <= time.time() * 1000 for ms in born_ms.values()), born_ms


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        processes = Processes(folder, first_port=27000)
        try:
            first = processes.free_ports()
            options = ["--port", str(first), "--no-console", "--set=diskSpaceWarningLevelRatio=100"]
            processes.serve("minimq", BIN / "minimq", *options, ready="is ready")
            url = f"http://127.0.0.1:{first + 4}"
            urlretrieve(f"{url}/v1/openapi.json", folder / "openapi.json")
            (folder / "body").write_text("single")
            for language in BUILDS:
                check(folder, url, language)
                print(f"ok: {language}")
        finally:
            processes.stop()


if __name__ == "__main__":
    main()
