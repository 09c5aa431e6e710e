#!/usr/bin/env bash
# Starts the driver or the example, whichever this file is named after. Translates the flags that the programs of all
# languages share into Spring properties.
set -euo pipefail

decode() { printf '%b' "${1//%/\\x}"; }

export CHECKBACK_ACCESSKEY=${MQ_ACCESS_KEY:-} CHECKBACK_SECRETKEY=${MQ_SECRET_KEY:-} CHECKBACK_TLSCAFILE=${MQ_CA_FILE:-}
export CHECKBACK_TLSENABLED=${MQ_TLS:-false}

build=$0-build
# The first request also loads classes, and tests share the machine.
properties=(--checkback.request-timeout=10s --checkback.invisible-time=5s)
while (($#)); do
    value=${2:?$1 needs a value}
    case $1 in
    --database)
        pattern='^(postgres|postgresql|mysql)://([^:@]+)(:([^@]*))?@([^?]+)'
        [[ $value =~ $pattern ]] || { echo "--database: expected postgres:// or mysql://user@host:port/db" >&2; exit 2; }
        url=jdbc:postgresql://${BASH_REMATCH[5]}
        if [[ -n ${DRIVER_NO_PREPARE:-} ]]; then url+='?prepareThreshold=0'; fi
        if [[ ${BASH_REMATCH[1]} == mysql ]]; then
            url="jdbc:mysql://${BASH_REMATCH[5]}?sslMode=DISABLED&allowPublicKeyRetrieval=true"
        fi
        properties+=("--spring.datasource.url=$url" "--spring.datasource.username=$(decode "${BASH_REMATCH[2]}")")
        SPRING_DATASOURCE_PASSWORD=$(decode "${BASH_REMATCH[4]}")
        export SPRING_DATASOURCE_PASSWORD
        ;;
    --broker) properties+=("--checkback.broker=$value") ;;
    --group) properties+=("--checkback.group=$value") ;;
    --consumer-group) properties+=("--loyalty.consumer-group=$value") ;;
    --topic) properties+=("--driver.topic=$value") ;;
    --variant)
        properties+=("--spring.profiles.active=$value")
        if [[ $value == *,boot3* ]]; then build=$0-boot3-build; fi
        if [[ $value == *,shardingsphere* ]]; then build=$0-shardingsphere-build; fi
        ;;
    *) echo "unknown flag $1" >&2; exit 2 ;;
    esac
    shift 2
done

# These processes are short-lived, so the JVM's options favour a fast start. The tests read stdout, so logs go to stderr.
exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx256m \
    -jar "$build/application.jar" \
    --spring.main.banner-mode=off --logging.config="file:$(dirname "$0")/logback.xml" "${properties[@]}"
